//! Compresses the files of a backup with gzip, and optionally encrypts them with age.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use age::{DecryptError, Decryptor, Encryptor, IdentityFile, NoCallbacks};
use bytes::Bytes;
use encoding_rs::UTF_8;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use kv_cli_runtime::{CliError, run_blocking};

const KEY_FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Default)]
pub struct Codec {
    /// One secret key per line.
    keys: Option<String>,
    is_inline: bool,
}

impl Codec {
    pub fn with_key_file(path: &Path) -> Result<Codec, CliError> {
        let mut content = vec![];
        let read = File::open(path).and_then(|file| file.take(KEY_FILE_BYTES_MAX).read_to_end(&mut content));
        read.map_err(|error| CliError::file(path, error))?;
        let keys = Vec::from_iter(UTF_8.decode(&content).0.split(['\n', '\r']).map(str::trim)).join("\n");
        let codec = Codec { keys: Some(keys), is_inline: false };
        let expected = "expected a secret key (AGE-SECRET-KEY-...); create one with `age-keygen -o FILE`";
        codec.encrypt(vec![]).map_err(|_| CliError::file(path, expected))?;
        Ok(codec)
    }

    /// Uses no other thread, so that a simulation stays deterministic.
    pub fn inline() -> Codec {
        Codec { keys: None, is_inline: true }
    }

    #[must_use]
    pub fn without_keys(&self) -> Codec {
        Codec { keys: None, ..*self }
    }

    pub fn encrypts(&self) -> bool {
        self.keys.is_some()
    }

    pub async fn encode(&self, content: Vec<u8>) -> io::Result<Bytes> {
        let codec = self.clone();
        let encode = move || {
            let mut gzip = GzEncoder::new(vec![], Compression::fast());
            gzip.write_all(&content)?;
            drop(content);
            Ok(codec.encrypt(gzip.finish()?)?.into())
        };
        if self.is_inline { encode() } else { run_blocking(encode).await? }
    }

    pub async fn decode(&self, stored: Bytes) -> io::Result<Bytes> {
        let codec = self.clone();
        let decode = move || {
            let mut content = vec![];
            GzDecoder::new(codec.decrypt(&stored)?).read_to_end(&mut content)?;
            Ok(content.into())
        };
        if self.is_inline { decode() } else { run_blocking(decode).await? }
    }

    fn identities(&self) -> io::Result<Option<IdentityFile<NoCallbacks>>> {
        self.keys.as_ref().map(|keys| IdentityFile::from_buffer(keys.as_bytes())).transpose()
    }

    fn encrypt(&self, content: Vec<u8>) -> io::Result<Vec<u8>> {
        let Some(identities) = self.identities()? else { return Ok(content) };
        let recipients = identities.to_recipients().map_err(io::Error::other)?;
        let encryptor = Encryptor::with_recipients(recipients.iter().map(|recipient| &**recipient as _));
        let mut writer = encryptor.map_err(io::Error::other)?.wrap_output(vec![])?;
        writer.write_all(&content)?;
        writer.finish()
    }

    fn decrypt<'a>(&self, stored: &'a [u8]) -> io::Result<Box<dyn Read + 'a>> {
        let Some(identities) = self.identities()? else { return Ok(Box::new(stored)) };
        let reader = identities
            .into_identities()
            .and_then(|all| Decryptor::new_buffered(stored)?.decrypt(all.iter().map(|identity| &**identity as _)));
        match reader {
            Ok(reader) => Ok(Box::new(reader)),
            Err(DecryptError::NoMatchingKeys) => {
                Err(io::Error::other("it was encrypted with another key than --key-file"))
            }
            Err(error) => Err(io::Error::other(error)),
        }
    }
}
