//! Reads and parses the input on a separate thread, so that a slow pipe does not block writes.

use std::io::{self, BufRead};
use std::thread;

use tokio::sync::mpsc;

use super::entry::{Entry, ParseError};
use super::splitter::{Object, Splitter};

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
    let entries = splitter.end().and_then(entry).into_iter().collect();
    let _ = to.blocking_send(Page { entries, bytes: 0 });
}
