//! Passwords: secrets that KV did not generate. They may be guessable, so they are stored with a slow, salted hash.

use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD as BASE64;
use kv_core::access::Digest;
use ring::digest::{Context, SHA256};

use crate::access::Secret;

/// A login must fit into the first frame of the native protocol.
pub const PASSWORD_BYTES_MAX: usize = 512;

/// These scrypt parameters need 16 MiB, which the smallest node can spare. The passes (p) add time but no memory.
const LOG_N: u8 = 14;
const R: u32 = 8;
const P: u32 = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidPassword {
    #[error("the password is empty")]
    Empty,
    #[error("the password is longer than {PASSWORD_BYTES_MAX} bytes")]
    TooLong,
    #[error("the password has more than one line")]
    SeveralLines,
    #[error("the password is not UTF-8 text")]
    NotText,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Password(Secret);

/// Recognizes a password quickly. It must stay in memory, because it would also make guessing quick.
#[derive(PartialEq, Eq)]
pub struct Fingerprint(Vec<u8>);

impl Password {
    pub fn new(text: &str) -> Result<Password, InvalidPassword> {
        match text {
            "" => Err(InvalidPassword::Empty),
            _ if text.len() > PASSWORD_BYTES_MAX => Err(InvalidPassword::TooLong),
            // Several inputs would match: scrypt ignores trailing NULs, and U+FFFD stands for any invalid byte.
            _ if text.contains(['\0', char::REPLACEMENT_CHARACTER]) => Err(InvalidPassword::NotText),
            _ if text.contains(['\r', '\n']) => Err(InvalidPassword::SeveralLines),
            _ => Ok(Password(Secret(text.into()))),
        }
    }

    /// The stored form, with a new salt. This is slow.
    pub fn hash(&self) -> Digest {
        self.hash_with(&rand::random::<[u8; 16]>())
    }

    /// This is slow. A hash with other parameters matches nothing, so a stored record cannot raise the cost.
    pub fn matches(&self, hash: &Digest) -> bool {
        let salt = hash.0.rsplit('$').nth(1).and_then(|salt| BASE64.decode(salt).ok());
        // A client does not know the salt, so the time of the comparison tells it nothing.
        salt.is_some_and(|salt| self.hash_with(&salt) == *hash)
    }

    /// Salted with the stored hash that the password is compared to.
    pub fn fingerprint(&self, hash: &Digest) -> Fingerprint {
        let mut context = Context::new(&SHA256);
        context.update(hash.0.as_bytes());
        context.update(self.bytes());
        Fingerprint(context.finish().as_ref().into())
    }

    fn hash_with(&self, salt: &[u8]) -> Digest {
        let parameters = scrypt::Params::new(LOG_N, R, P).expect("the parameters are valid");
        let mut key = [0; 32];
        scrypt::scrypt(self.bytes(), salt, &parameters, &mut key).expect("the length of the key is valid");
        Digest(format!("$scrypt$ln={LOG_N},r={R},p={P}${}${}", BASE64.encode(salt), BASE64.encode(key)))
    }

    fn bytes(&self) -> &[u8] {
        let Password(Secret(text)) = self;
        text.as_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From Python's `hashlib.scrypt`.
    const HASH: &str = "$scrypt$ln=14,r=8,p=5$MDEyMzQ1Njc4OWFiY2RlZg$/4gu1TPno8JPJwkLVg9dkqqaPE7ty/ZYgjP9nz1+RJ4";

    #[test]
    fn a_stored_hash_matches_only_its_password() {
        let password = Password::new("pass wörd").unwrap();
        assert!(password.matches(&Digest(HASH.into())));
        assert!(!Password::new("pass word").unwrap().matches(&Digest(HASH.into())));
        for invalid in ["", "$scrypt$!$", &HASH.replace("ln=14", "ln=60")] {
            assert!(!password.matches(&Digest(invalid.into())), "{invalid}");
        }
    }

    #[test]
    fn each_hash_has_its_own_salt() {
        let password = Password::new("password").unwrap();
        assert_ne!(password.hash(), password.hash());
    }
}
