//! Opens the input of an import as UTF-8 text or as an RDB file.
//!
//! Decodes gzip, and UTF-16 that starts with a byte order mark.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use flate2::bufread::MultiGzDecoder;
use kv_cli_runtime::{CliError, quoted};

/// Enough for each magic number.
const HEAD_BYTES: u64 = 8;

pub struct Source {
    /// Decoded text. It is not validated as UTF-8 here.
    pub text: Box<dyn BufRead + Send>,
    /// The length of `text`, if known.
    pub bytes: Option<u64>,
    pub is_rdb: bool,
    /// Whether it can be opened a second time.
    pub is_regular_file: bool,
}

pub const AOF_ADVICE: &str = "start redis-server with --appendonly yes on a copy of the AOF files, run `redis-cli \
--rdb dump.rdb`, and import dump.rdb. Do not replay the commands: that loses keys whose TTL was extended.";

impl Source {
    /// Opens a file, or standard input for `-`.
    pub fn open(path: &Path) -> Result<Source, CliError> {
        let trouble = |error: io::Error| CliError::file(path, error);
        if path == Path::new("-") {
            return Source::of(Box::new(io::stdin()), None, path);
        }
        if path.is_dir() {
            let folder = quoted(path.display().to_string());
            let reason = match path.join("manifest.json").exists() {
                true => format!(
                    "this is a backup. To merge it into the cluster: kv-cli restore {folder}\nTo import its values as \
                     new writes: kv-cli export --backup {folder} | kv-cli import -"
                ),
                false if path.ends_with("appendonlydir") => format!("this is an append-only file (AOF); {AOF_ADVICE}"),
                false => "this is a directory; specify a file".into(),
            };
            return Err(CliError::file(path, reason));
        }
        let file = File::open(path).map_err(trouble)?;
        let about = file.metadata().map_err(trouble)?;
        let source = Source::of(Box::new(file), about.is_file().then_some(about.len()), path)?;
        Ok(Source { is_regular_file: about.is_file(), ..source })
    }

    fn of(mut raw: Box<dyn Read + Send>, bytes: Option<u64>, path: &Path) -> Result<Source, CliError> {
        let mut head = Vec::new();
        raw.by_ref().take(HEAD_BYTES).read_to_end(&mut head).map_err(|error| CliError::file(path, error))?;
        let text = BufReader::with_capacity(1 << 16, Cursor::new(head.clone()).chain(raw));
        if head.starts_with(b"\x1f\x8b") {
            return Source::of(Box::new(MultiGzDecoder::new(text)), None, path);
        }
        if let Some((encoding, _)) = Encoding::for_bom(&head)
            && encoding != UTF_8
        {
            let decoded = Transcoder { text, decoder: Some(encoding.new_decoder_with_bom_removal()) };
            // The decoder needs room for a whole character, so it is read only through a buffer.
            let text = Box::new(BufReader::with_capacity(1 << 16, decoded));
            return Ok(Source { text, bytes: None, is_rdb: false, is_regular_file: false });
        }
        // A file that is empty, or whose magic bytes are damaged, must not pass for JSON.
        let has_rdb_name = [".rdb", ".rdb.gz"].iter().any(|suffix| path.to_string_lossy().ends_with(suffix));
        let is_rdb = kv_rdb::has_magic(&head) || has_rdb_name && !head.starts_with(b"{\"");
        Ok(Source { text: Box::new(text), bytes, is_rdb, is_regular_file: false })
    }
}

/// Transcodes `text` to UTF-8. It fails on malformed input, which `encoding_rs_io` would silently replace.
struct Transcoder<R> {
    text: R,
    /// `None` after the end of the input, because a finished decoder must not be reused.
    decoder: Option<Decoder>,
}

impl<R: BufRead> Read for Transcoder<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        while let Some(decoder) = &mut self.decoder {
            let from = self.text.fill_buf()?;
            let is_last = from.is_empty();
            let (result, read, written) = decoder.decode_to_utf8_without_replacement(from, to, is_last);
            self.text.consume(read);
            match result {
                DecoderResult::Malformed(..) => {
                    let reason = format!("invalid {}", decoder.encoding().name());
                    return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
                }
                DecoderResult::OutputFull if written == 0 => return Err(io::Error::other("the buffer is too small")),
                DecoderResult::InputEmpty if is_last => self.decoder = None,
                _ => {}
            }
            if written > 0 {
                return Ok(written);
            }
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn open(content: &[u8]) -> Result<String, String> {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(content).unwrap();
        let source = Source::open(file.path()).map_err(|error| error.to_string())?;
        let bytes: io::Result<Vec<u8>> = BufReader::new(source.text).bytes().collect();
        Ok(String::from_utf8(bytes.map_err(|error| error.to_string())?).unwrap())
    }

    fn compressed(content: &[u8]) -> Vec<u8> {
        let mut file = GzEncoder::new(vec![], Compression::fast());
        file.write_all(content).unwrap();
        file.finish().unwrap()
    }

    #[test]
    fn all_encodings_give_the_same_text() {
        let text = format!("{{\"key\": \"grün \u{1f980}\"}}\r\n{}", "{}\n".repeat(5000));
        let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        let twice = [compressed(&text.as_bytes()[..20]), compressed(&text.as_bytes()[20..])].concat();
        for saved in [
            text.clone().into_bytes(),
            [b"\xff\xfe", &little[..]].concat(),
            [b"\xfe\xff", &big[..]].concat(),
            twice,
            compressed(&[b"\xff\xfe", &little[..]].concat()),
        ] {
            assert_eq!(open(&saved).as_deref(), Ok(text.as_str()));
        }
        assert!(open(&[b"\xff\xfe", &little[..little.len() - 1]].concat()).unwrap_err().contains("UTF-16"));
        assert!(open(b"\xff\xfe\"\0\0\xd8\"\0").unwrap_err().contains("UTF-16"), "a surrogate has no partner");
        assert!(open(&compressed(text.as_bytes())[..60]).is_err(), "it was cut off");
        for whole in ["", "\n", "{}", "[", "\u{feff}{}", "cut off\"}\n{}\n"] {
            assert_eq!(open(whole.as_bytes()).as_deref(), Ok(whole));
        }
    }

    #[test]
    fn a_directory_is_refused() {
        assert!(Source::open(Path::new("/")).err().unwrap().to_string().contains("a directory"));
    }
}
