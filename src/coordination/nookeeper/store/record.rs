//! The format of a stored value: a checksum, then MessagePack.
//!
//! The checksum also covers the value's name, so that one value cannot be mistaken for another. redb verifies its own
//! checksums only when it opens a file, and a corrupt log entry would make this replica diverge from the others.

use kv_core::msgpack;
use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::file::FileError;

const CHECKSUM_BYTES: usize = size_of::<u64>();

/// Encodes a value for storage under `name`.
pub fn seal<T: Serialize>(name: &str, value: &T) -> Vec<u8> {
    seal_bytes(name, &msgpack::encode(value))
}

/// Adds the checksum to bytes that are stored under `name`.
pub fn seal_bytes(name: &str, bytes: &[u8]) -> Vec<u8> {
    [&checksum(name, bytes).to_be_bytes()[..], bytes].concat()
}

/// Verifies and decodes the output of [`seal`].
pub fn unseal<T: DeserializeOwned>(name: &str, record: &[u8]) -> Result<T, FileError> {
    let mut rest = unseal_bytes(name, record)?;
    let value = msgpack::decode_prefix(&mut rest).map_err(|error| damaged(name, error.to_string()))?;
    if rest.is_empty() { Ok(value) } else { Err(damaged(name, format!("{} bytes follow its end", rest.len()))) }
}

/// Verifies the output of [`seal_bytes`] and returns its content.
pub fn unseal_bytes<'a>(name: &str, record: &'a [u8]) -> Result<&'a [u8], FileError> {
    match record.split_first_chunk::<CHECKSUM_BYTES>() {
        Some((stored, value)) if u64::from_be_bytes(*stored) == checksum(name, value) => Ok(value),
        _ => Err(damaged(name, "its checksum does not match".to_owned())),
    }
}

fn checksum(name: &str, value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64(name.as_bytes()))
}

fn damaged(name: &str, detail: String) -> FileError {
    FileError::Damaged { what: name.to_owned(), detail }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gives_back_what_was_sealed_under_the_name() {
        let record = seal("entry 7", &("value", 1));
        assert_eq!(unseal::<(String, u8)>("entry 7", &record).unwrap(), ("value".to_owned(), 1));
        assert_eq!(unseal_bytes("b", &seal_bytes("b", b"bytes")).unwrap(), b"bytes");
    }

    #[test]
    fn no_other_bytes_pass_for_a_value() {
        let record = seal("entry 7", &("value", 1));
        assert!(unseal::<(String, u8)>("entry 8", &record).is_err());
        for at in 0..record.len() {
            assert!(unseal::<(String, u8)>("entry 7", &record[..at]).is_err());
            let mut flipped = record.clone();
            flipped[at] ^= 1;
            assert!(unseal::<(String, u8)>("entry 7", &flipped).is_err());
        }
        let longer = seal_bytes("entry 7", &[&record[8..], b"x"].concat());
        assert!(unseal::<(String, u8)>("entry 7", &longer).is_err());
    }
}
