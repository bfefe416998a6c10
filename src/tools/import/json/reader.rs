//! Reads and parses the input on a separate thread, so that a slow pipe does not block writes.

use std::io::{self, BufRead};
use std::thread;

use tokio::sync::mpsc;

use super::parser::ParseError;
use super::splitter::{Object, Splitter};
use crate::entry::Entry;

/// The result of one read from the file.
pub struct Page {
    /// Each entry with the size of its text, in file order.
    pub entries: Vec<(Result<Entry, ParseError>, usize)>,
    /// The number of input bytes consumed.
    pub bytes: u64,
}

/// Streams the entries from line `first` onward, reading one page ahead.
pub fn entries(text: Box<dyn BufRead + Send>, first: u64) -> io::Result<mpsc::Receiver<Page>> {
    let (send, pages) = mpsc::channel(1);
    thread::Builder::new().name("reading".into()).spawn(move || read(text, first, &send))?;
    Ok(pages)
}

/// Stops at the end of the input, at the first read error, or when the receiver is dropped.
fn read(mut text: impl BufRead, first: u64, to: &mpsc::Sender<Page>) {
    let mut splitter = Splitter::new();
    let entry = |object: Object| (object.line >= first).then(|| (Entry::read(&object), object.text.len()));
    loop {
        let (bytes, objects) = match text.fill_buf() {
            Ok([]) => break,
            Ok(some) => (some.len(), splitter.split(some)),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => {
                let reason = format!("cannot read the rest of the file: {error}");
                let invalid = ParseError { line: splitter.line(), column: None, reason };
                let _ = to.blocking_send(Page { entries: vec![(Err(invalid), 0)], bytes: 0 });
                return;
            }
        };
        text.consume(bytes);
        let entries = objects.into_iter().filter_map(entry).collect();
        if to.blocking_send(Page { entries, bytes: bytes as u64 }).is_err() {
            return;
        }
    }
    let unclosed = splitter.is_in_array().then(|| {
        let reason = "the input is truncated: the array has no closing ]".into();
        (Err(ParseError { line: splitter.line(), column: None, reason }), 0)
    });
    let entries = splitter.end().and_then(entry).or(unclosed).into_iter().collect();
    let _ = to.blocking_send(Page { entries, bytes: 0 });
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;
    use crate::source::Source;

    const LINES: &str = "{\"key\": \"a\", \"value\": [1]}\n{\"key\": \"b\", \"value\": \"grün\"}";
    const ARRAY: &str = "[\n{\"key\": \"a\", \"value\": [1]},\n{\"key\": \"b\", \"value\": \"grün\"}\n]";

    fn is_accepted(content: &[u8]) -> bool {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(content).unwrap();
        let Ok(source) = Source::open(file.path()) else { return false };
        let mut pages = entries(source.text, 1).unwrap();
        std::iter::from_fn(|| pages.blocking_recv()).flat_map(|page| page.entries).all(|(entry, _)| entry.is_ok())
    }

    /// The lengths of the non-empty prefixes that are accepted.
    fn accepted(content: &[u8]) -> Vec<usize> {
        (1..=content.len()).filter(|length| is_accepted(&content[..*length])).collect()
    }

    #[test]
    fn truncated_input_is_an_error() {
        let gzip = |text: &str| {
            let mut encoder = GzEncoder::new(vec![], Compression::fast());
            encoder.write_all(text.as_bytes()).unwrap();
            encoder.finish().unwrap()
        };
        let marked = format!("\u{feff}{ARRAY}");
        let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for content in [little, big] {
            assert_eq!(accepted(&content), [2, content.len()], "only a byte order mark is an empty file");
        }
        for content in [ARRAY.as_bytes().to_vec(), gzip(ARRAY), gzip(LINES)] {
            assert_eq!(accepted(&content), [content.len()], "{}", content.escape_ascii());
        }
        assert!(!is_accepted(&ARRAY.as_bytes()[1..]), "the start is missing");
        assert!(!is_accepted(format!("{}{ARRAY}", ARRAY.trim_end_matches(']')).as_bytes()));
        // Whole lines of JSON Lines are a valid file.
        let line = LINES.find('\n').unwrap();
        assert_eq!(accepted(LINES.as_bytes()), [line, line + 1, LINES.len()]);
    }
}
