//! Bulk deletion by prefix or from a list.
//!
//! Keys are processed a page at a time. The keys of a page are read and deleted concurrently and independently. No
//! progress is saved, because a second run does not find the keys that were already deleted.

use std::io::{self, BufRead, Read};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use indicatif::{ProgressBar, ProgressStyle};
use kv_client::{Client, ClientError, Listing};
use serde_json::json;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Delete, NOT_FOUND};
use crate::confirm;
use crate::exit::{CliError, Exit};
use crate::interrupt::Interrupt;
use crate::name::Name;
use crate::output::{Output, note};
use crate::text;

/// Concurrent reads are limited because each one returns the key's values.
const READS_MAX: usize = 32;
/// Page size for a list of keys, equal to the page size of a cluster listing.
const PAGE_KEYS_MAX: usize = 1000;
/// Longer than the largest allowed key, even if every byte is escaped.
const LINE_BYTES_MAX: u64 = 1 << 20;
const ATTEMPTS: u32 = 6;
/// Delay before the first retry. It doubles with each attempt.
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub enum Keys {
    Stored(Listing<Bytes>),
    Listed(mpsc::Receiver<Result<Name, String>>),
}

/// Lists the keys with `prefix` after counting them and asking for confirmation. Returns `None` if the user declines.
pub async fn with_prefix(
    client: &Client,
    prefix: &Name,
    command: &Delete,
    cluster: &str,
    output: &mut Output,
) -> Result<Option<Keys>, CliError> {
    let bucket = &command.keyed.bucket;
    if prefix.as_ref().is_empty() {
        // An unset shell variable is more likely than an intent to delete the whole bucket.
        let at = format!(" --bucket {}{cluster}", bucket.argument());
        return Err(CliError::Usage(format!(
            "an empty prefix matches every key. To delete all keys in bucket {bucket}:\n  \
             kv-cli keys --json{at} | kv-cli delete -{at}"
        )));
    }
    let keys = client.keys(bucket).prefix(prefix);
    if !command.yes {
        let (mut counting, mut count) = (keys.clone(), 0);
        while let Some(page) = counting.next_page().await? {
            count += page.items.len();
        }
        let question =
            format!("Delete {} with prefix {} from bucket {bucket}?", text::count(count, "key"), prefix.argument());
        if count > 0 && !confirm::confirmed(&question, false, output)? {
            note("nothing was deleted");
            return Ok(None);
        }
    }
    Ok(Some(Keys::Stored(keys)))
}

/// Reads keys from standard input on a separate thread, so that a slow pipe does not block the connections.
pub fn listed() -> Result<Keys, CliError> {
    let (send, keys) = mpsc::channel(PAGE_KEYS_MAX);
    let read = move || {
        let mut lines = io::stdin().lock();
        while let Some(key) = next_key(&mut lines) {
            if send.blocking_send(key).is_err() {
                return;
            }
        }
    };
    thread::Builder::new().name("keys".into()).spawn(read).map_err(CliError::Runtime)?;
    Ok(Keys::Listed(keys))
}

fn next_key(lines: &mut impl BufRead) -> Option<Result<Name, String>> {
    loop {
        let mut line = vec![];
        match lines.take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
            Ok(0) => return None,
            Ok(_) if line.trim_ascii().is_empty() => {}
            Ok(_) => return Some(Name::from_json(line.trim_ascii())),
            Err(error) => return Some(Err(error.to_string())),
        }
    }
}

impl Keys {
    /// If any line of a page is invalid, none of that page's keys are returned.
    async fn next_page(&mut self) -> Result<Option<Vec<Name>>, CliError> {
        match self {
            Keys::Stored(listing) => {
                let page = listing.next_page().await?;
                Ok(page.map(|page| page.items.into_iter().map(Name::from).collect()))
            }
            Keys::Listed(lines) => {
                let mut page = Vec::new();
                lines.recv_many(&mut page, PAGE_KEYS_MAX).await;
                let page: Result<Vec<Name>, String> = page.into_iter().collect();
                let invalid = |reason| CliError::File { path: "standard input".into(), reason };
                page.map(|page| Some(page).filter(|page| !page.is_empty())).map_err(invalid)
            }
        }
    }
}

pub async fn delete(client: Client, keys: Keys, command: Delete, output: &mut Output) -> Result<Exit, CliError> {
    let style = ProgressStyle::with_template("{spinner} {human_pos} keys deleted").expect("a fixed template is valid");
    let mut tally = Tally { deleted: 0, absent: 0, bar: ProgressBar::new_spinner().with_style(style) };
    let deleter = Arc::new(Deleter { client, command, reading: Semaphore::new(READS_MAX) });
    let mut interrupt = Interrupt::listen()?;
    let ended = tokio::select! {
        biased;
        exit = interrupt.recv() => Ok(exit),
        ended = tally.delete(keys, deleter) => ended.map(|()| Exit::Done),
    };
    tally.bar.finish_and_clear();
    let Tally { deleted, absent, .. } = tally;
    let keys = text::count(deleted, "key");
    if !matches!(ended, Ok(Exit::Done)) {
        note(format_args!("note: stopped after deleting {keys}; run the same command to continue"));
        return ended;
    }
    match (deleted, absent) {
        _ if output.is_json() => output.json(&json!({ "deleted": deleted, "absent": absent })),
        (0, _) => output.line(NOT_FOUND),
        (_, 0) => output.line(format_args!("deleted {keys}")),
        _ => output.line(format_args!("deleted {keys}; {absent} not found")),
    }
    ended
}

struct Tally {
    deleted: u64,
    absent: u64,
    bar: ProgressBar,
}

impl Tally {
    async fn delete(&mut self, mut keys: Keys, deleter: Arc<Deleter>) -> Result<(), CliError> {
        while let Some(page) = keys.next_page().await? {
            let mut running: JoinSet<_> = page.into_iter().map(|key| deleter.clone().delete(key)).collect();
            while let Some(done) = running.join_next().await {
                match done.map_err(|error| CliError::Runtime(error.into()))?? {
                    true => self.deleted += 1,
                    false => self.absent += 1,
                }
                self.bar.set_position(self.deleted);
            }
        }
        Ok(())
    }
}

struct Deleter {
    client: Client,
    command: Delete,
    reading: Semaphore,
}

impl Deleter {
    /// Deletes a key with retries. Returns whether it existed.
    async fn delete(self: Arc<Self>, key: Name) -> Result<bool, ClientError> {
        let (mut attempts, mut pause, mut may_be_done) = (1, RETRY_DELAY, false);
        loop {
            match self.attempt(&key).await {
                Err(error) if (error.retryable() || error.outcome_unknown()) && attempts < ATTEMPTS => {
                    may_be_done |= error.outcome_unknown();
                }
                done => return done.map(|was_there| was_there || may_be_done),
            }
            sleep(pause).await;
            (attempts, pause) = (attempts + 1, pause * 2);
        }
    }

    /// Deletes only the values that a read returns, so that a concurrent write survives. Returns whether there were
    /// any.
    async fn attempt(&self, key: &Name) -> Result<bool, ClientError> {
        let permit = self.reading.acquire().await;
        let read = self.client.get(key).bucket(&self.command.keyed.bucket).without_elements().await?;
        drop(permit);
        if read.values.is_empty() {
            return Ok(false);
        }
        let context = read.context;
        drop(read.values);
        self.command.write(&self.client, key, context.as_ref()).await.map(|_| true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_the_format_of_keys_json() {
        let mut lines = &b"\"user 1\"\r\n\n{\"base64\":\"//4=\"}\n\"last\""[..];
        let keys: Vec<_> = std::iter::from_fn(|| next_key(&mut lines)).collect();
        assert_eq!(keys, [&b"user 1"[..], b"\xff\xfe", b"last"].map(|key| Ok(Name::from(key))));
        for invalid in ["user 1", "5", "{}", r#"{"base64":"//4"}"#, r#""a" "b""#, r#""cut of"#, r#"{"base64":"//4=""#] {
            assert!(next_key(&mut invalid.as_bytes()).unwrap().is_err(), "{invalid}");
        }
    }
}
