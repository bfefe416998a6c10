//! Bulk deletion by prefix or from a list.
//!
//! Keys are processed a page at a time. The keys of a page are read and deleted concurrently and independently. No
//! progress is saved, because a second run does not find the keys that were already deleted.

use std::io::{self, BufRead, Read};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use indicatif::ProgressBar;
use kv_cli_runtime::{CliError, CliFuture, Name, is_transient};
use kv_client::{Client, ClientError, Context, Delete, Listing};
use kv_core::backoff::Backoff;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::buckets::next_keys;

/// Concurrent reads are limited because each one returns the key's values.
const READS_MAX: usize = 32;
/// Page size for a list of keys, equal to the page size of a cluster listing.
const PAGE_KEYS_MAX: usize = 1000;
/// Longer than the largest allowed key, even if every byte is escaped.
const LINE_BYTES_MAX: u64 = 1 << 20;
const RETRIES: u32 = 5;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::MAX);

/// Builds the delete of the values that a read has returned.
pub type Request = Box<dyn for<'a> Fn(&'a Client, &Name, Option<&Context>) -> Delete<&'a Client> + Send + Sync>;

pub enum Keys {
    Stored(Listing<Bytes>),
    Listed(mpsc::Receiver<Result<Name, String>>),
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
            Keys::Stored(listing) => next_keys(listing).await,
            Keys::Listed(lines) => {
                let mut page = Vec::new();
                lines.recv_many(&mut page, PAGE_KEYS_MAX).await;
                let page: Result<Vec<Name>, String> = page.into_iter().collect();
                page.map(|page| Some(page).filter(|page| !page.is_empty())).map_err(CliError::standard_input)
            }
        }
    }
}

pub struct Tally {
    pub deleted: u64,
    pub absent: u64,
    pub bar: ProgressBar,
}

impl Tally {
    pub fn delete(&mut self, mut keys: Keys, client: Client, bucket: Name, request: Request) -> CliFuture<'_, ()> {
        Box::pin(async move {
            let deleter = Arc::new(Deleter { client, bucket, request, reading: Semaphore::new(READS_MAX) });
            while let Some(page) = keys.next_page().await? {
                let mut running: JoinSet<_> = page.into_iter().map(|key| deleter.clone().delete(key)).collect();
                while let Some(done) = running.join_next().await {
                    match done?? {
                        true => self.deleted += 1,
                        false => self.absent += 1,
                    }
                    self.bar.set_position(self.deleted);
                }
            }
            Ok(())
        })
    }
}

struct Deleter {
    client: Client,
    bucket: Name,
    request: Request,
    reading: Semaphore,
}

impl Deleter {
    /// Deletes a key with retries. Returns whether it existed.
    async fn delete(self: Arc<Self>, key: Name) -> Result<bool, ClientError> {
        let mut may_be_done = false;
        for retries in 0..RETRIES {
            match self.attempt(&key).await {
                Err(error) if is_transient(&error) => may_be_done |= error.outcome_unknown(),
                existed => return Ok(existed? || may_be_done),
            }
            sleep(BACKOFF.delay(retries)).await;
        }
        Ok(self.attempt(&key).await? || may_be_done)
    }

    /// Deletes only the values that a read returns, so that a concurrent write survives. Returns whether there were
    /// any.
    async fn attempt(&self, key: &Name) -> Result<bool, ClientError> {
        let permit = self.reading.acquire().await;
        let read = self.client.get(key).bucket(&self.bucket).without_elements().await?;
        drop(permit);
        if read.values.is_empty() {
            return Ok(false);
        }
        let context = read.context;
        drop(read.values);
        (self.request)(&self.client, key, context.as_ref()).await.map(|_| true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_the_format_of_keys_json() {
        let mut lines = &b"\"user 1\"\r\n\n{\"base64\":\"//4=\"}\n\"last\""[..];
        let keys: Vec<_> = std::iter::from_fn(|| next_key(&mut lines)).collect();
        assert_eq!(keys, [&b"user 1"[..], b"\xff\xfe", b"last"].map(|key| Ok(Name::new(key))));
        for invalid in ["user 1", "5", "{}", r#"{"base64":"//4"}"#, r#""a" "b""#, r#""cut of"#, r#"{"base64":"//4=""#] {
            assert!(next_key(&mut invalid.as_bytes()).unwrap().is_err(), "{invalid}");
        }
    }
}
