//! Opens the input of an import as UTF-8 text or as an RDB file.
//!
//! Detects and decodes gzip and UTF-16. Other recognizable formats are rejected with a conversion hint before anything
//! is written.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_16BE, UTF_16LE};
use flate2::bufread::MultiGzDecoder;
use kv_cli_runtime::{CliError, quoted};

/// The most bytes used to detect the format.
const HEAD_BYTES: usize = 4096;
/// The fewest bytes that identify a format.
const HEAD_BYTES_MIN: usize = 8;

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

/// The magic bytes, description and conversion command of each unsupported format.
const MAGIC_BYTES: [(&[u8], &str, &str); 5] = [
    (b"\x28\xb5\x2f\xfd", "compressed with zstd", "zstd -dc FILE | kv-cli import -"),
    (b"BZh", "compressed with bzip2", "bzip2 -dc FILE | kv-cli import -"),
    (b"\xfd7zXZ\0", "compressed with xz", "xz -dc FILE | kv-cli import -"),
    (b"\x04\x22\x4d\x18", "compressed with lz4", "lz4 -dc FILE | kv-cli import -"),
    (b"PK\x03\x04", "a zip archive", "unzip -p FILE | kv-cli import -"),
];
const TAR_MAGIC_OFFSET: usize = 257;
const TAR_ADVICE: &str = "unpack it with `tar -xf FILE`, and import the RDB or JSON files in it. For a backup of KV, \
use `kv-cli restore DIRECTORY`.";
const CSV_TO_JSON: &str = "python3 -c 'import csv, json, sys; [print(json.dumps(row)) for row in \
csv.DictReader(sys.stdin)]' < FILE | kv-cli import -";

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
        let head = head(&mut raw).map_err(|error| CliError::file(path, error))?;
        let text = BufReader::with_capacity(1 << 16, Cursor::new(head.clone()).chain(raw));
        let decoder = match &head[..] {
            [0x1f, 0x8b, ..] => return Source::of(Box::new(MultiGzDecoder::new(text)), None, path),
            [b'{' | b'[', 0, ..] => Some(UTF_16LE),
            [0, b'{' | b'[', ..] => Some(UTF_16BE),
            _ => Encoding::for_bom(&head).map(|(encoding, _)| encoding).filter(|it| [UTF_16LE, UTF_16BE].contains(it)),
        };
        if let Some(encoding) = decoder {
            let decoded = Transcoder { text, decoder: Some(encoding.new_decoder_with_bom_removal()) };
            return Source::of(Box::new(decoded), None, path);
        }
        // A file that is empty, or whose magic bytes are damaged, must not pass for JSON.
        let has_rdb_name = [".rdb", ".rdb.gz"].iter().any(|suffix| path.to_string_lossy().ends_with(suffix));
        let is_json = head.starts_with(b"{\"");
        let has_other_magic = MAGIC_BYTES.iter().any(|(magic, ..)| head.starts_with(magic));
        let is_rdb = kv_rdb::has_magic(&head) || has_rdb_name && !is_json && !has_other_magic && !is_tar(&head);
        match detect_format(&head).filter(|_| !is_rdb) {
            Some((is, instead)) => {
                let expected = r#"expected JSON, such as {"key": "a", "value": "b"} on each line, or an RDB file"#;
                let name = if path == Path::new("-") { "FILE".into() } else { quoted(path.display().to_string()) };
                let instead = instead.map(|command| format!("\nTry: {}", command.replace("FILE", &name)));
                Err(CliError::file(path, format!("the input is {is}; {expected}{}", instead.unwrap_or_default())))
            }
            None => Ok(Source { text: Box::new(text), bytes, is_rdb, is_regular_file: false }),
        }
    }
}

/// Reads the start of the input without waiting for a pipe to fill the whole buffer.
fn head(source: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut head = vec![0; HEAD_BYTES];
    let mut length = 0;
    while length < HEAD_BYTES_MIN {
        match source.read(&mut head[length..])? {
            0 => break,
            more => length += more,
        }
    }
    head.truncate(length);
    Ok(head)
}

/// Recognizes the POSIX and GNU formats.
fn is_tar(head: &[u8]) -> bool {
    let magic = head.get(TAR_MAGIC_OFFSET..).unwrap_or_default();
    magic.starts_with(b"ustar\x0000") || magic.starts_with(b"ustar  \0")
}

/// If the input is not JSON, returns a description of its format and possibly a conversion command.
fn detect_format(head: &[u8]) -> Option<(&'static str, Option<&'static str>)> {
    if is_tar(head) {
        return Some(("a tar archive", Some(TAR_ADVICE)));
    }
    if let Some((_, is, instead)) = MAGIC_BYTES.iter().find(|(mark, ..)| head.starts_with(mark)) {
        return Some((is, Some(instead)));
    }
    if matches!(head, [b'*', b'0'..=b'9', ..])
        || [&b"#TS:"[..], b"file appendonly"].iter().any(|it| head.starts_with(it))
    {
        return Some(("a Redis append-only file (AOF)", Some(AOF_ADVICE)));
    }
    let text = head.strip_prefix(b"\xef\xbb\xbf").unwrap_or(head).trim_ascii_start();
    // A truncated first line may be followed by valid ones.
    let is_known = head.len() < HEAD_BYTES_MIN || text.contains(&b'\n');
    if text.is_empty()
        || text[0] == b'['
        || !is_known
        || text.split(|&byte| byte == b'\n').any(|line| line.trim_ascii_start().starts_with(b"{"))
    {
        return None;
    }
    let first = text.split(|&byte| byte == b'\n').next().unwrap_or_default();
    let words = first.to_ascii_uppercase();
    Some(match first {
        _ if text.contains(&0) => ("binary data", None),
        _ if words.starts_with(b"SET ") || words.starts_with(b"SELECT ") => {
            ("a list of Redis commands", Some("redis-cli -p 6380 < FILE"))
        }
        [b'<', ..] => ("XML or HTML", None),
        _ if first.iter().any(|byte| b",;\t".contains(byte)) => ("CSV", Some(CSV_TO_JSON)),
        _ => ("in an unknown format", None),
    })
}

/// Transcodes `text` to UTF-8.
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
        let mut text = String::new();
        let mut source = Source::open(file.path()).map_err(|error| error.to_string())?;
        source.text.read_to_string(&mut text).map(|_| text).map_err(|error| error.to_string())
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
            little.clone(),
            big.clone(),
            [b"\xff\xfe", &little[..]].concat(),
            [b"\xfe\xff", &big[..]].concat(),
            twice,
            compressed(&[b"\xff\xfe", &little[..]].concat()),
        ] {
            assert_eq!(open(&saved).as_deref(), Ok(text.as_str()));
        }
        assert!(open(&little[..little.len() - 1]).unwrap_err().contains("UTF-16"));
        assert!(open(&compressed(text.as_bytes())[..60]).is_err(), "it was cut off");
        for whole in ["", "\n", "{}", "[", "\u{feff}{}", "cut off\"}\n{}\n"] {
            assert_eq!(open(whole.as_bytes()).as_deref(), Ok(whole));
        }
    }

    #[test]
    fn other_formats_are_identified() {
        for (content, what) in [
            (&b"\x28\xb5\x2f\xfd\x04\x00\x00"[..], "the input is compressed with zstd; expected JSON"),
            (&[&[0; TAR_MAGIC_OFFSET][..], b"ustar\x0000"].concat(), "tar -xf"),
            (&compressed(&[&[0; TAR_MAGIC_OFFSET][..], b"ustar  \0"].concat()), "tar -xf"),
            (b"PK\x03\x04 and more", "a zip archive"),
            (b"file appendonly.aof.1.base.rdb seq 1 type b\n", "redis-cli --rdb"),
            (b"*3\r\n$3\r\nSET\r\n", "a Redis append-only file (AOF)"),
            (b"set a b\nset c d\n", "a list of Redis commands"),
            (b"key,value\na,b\n", "CSV"),
            (b"<html>\n</html>\n", "XML or HTML"),
            (b"\x7fELF\x02\x01\x01\x00\x00\x00\n", "binary data"),
            (b"key: a\nvalue: b\n", "in an unknown format"),
        ] {
            let shown = open(content).unwrap_err();
            assert!(shown.contains(what), "{shown}");
        }
        assert!(Source::open(Path::new("/")).err().unwrap().to_string().contains("a directory"));
    }
}
