//! Collects the small keys into pages, which cost the cluster a fraction of single writes.

use bytes::Bytes;
use kv_admin::buckets::transactional;
use kv_backup::restore::bulk::OBJECT_BYTES_MAX;
use kv_client::{Client, ClientError};
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::restore::{EncodedKey, ImportPage, PAGE_OBJECTS_MAX, Restored};

use crate::entry::{Data, Entry, Value};

const PAGE_BYTES_MAX: usize = 256 << 10;
/// After a page of which no key was written, this many are not tried. The keys may exist, or the nodes be older.
const SKIPPED_PAGES: usize = 15;

pub struct SentPage<J> {
    jobs: Vec<J>,
    response: Result<ClientResponse, ClientError>,
}

/// `J` stands for the write of a key.
pub struct Pager<J> {
    bucket: Bytes,
    keys: Vec<EncodedKey>,
    jobs: Vec<J>,
    bytes: usize,
    keys_to_skip: usize,
}

impl<J> Default for Pager<J> {
    fn default() -> Pager<J> {
        Pager { bucket: Bytes::new(), keys: vec![], jobs: vec![], bytes: 0, keys_to_skip: 0 }
    }
}

impl<J> Pager<J> {
    /// `None` if the entry needs a request of its own. An ordinary bucket takes only new keys in pages.
    pub fn encode(&mut self, client: &Client, entry: &Entry, is_new: bool) -> Option<EncodedKey> {
        if self.keys_to_skip > 0 {
            self.keys_to_skip -= 1;
            return None;
        }
        let [value @ Value { data: Data::String { metadata: None, .. } | Data::Collection(_), .. }] = &entry.values[..]
        else {
            return None;
        };
        let bucket = &entry.key.bucket;
        let takes_pages = || is_new || *bucket == self.bucket || transactional(client, bucket).is_some();
        if value.data.bytes() > OBJECT_BYTES_MAX || !takes_pages() {
            return None;
        }
        value.encode(entry.key.name.clone()).ok()
    }

    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    pub fn has_room_for(&self, bucket: &Bytes) -> bool {
        self.is_empty() || self.bucket == bucket && self.keys.len() < PAGE_OBJECTS_MAX && self.bytes < PAGE_BYTES_MAX
    }

    pub fn add(&mut self, bucket: Bytes, key: EncodedKey, job: J) {
        self.bucket = bucket;
        self.bytes += key.weight();
        self.keys.push(key);
        self.jobs.push(job);
    }

    pub fn send(&mut self, client: Client, replaces: bool) -> impl Future<Output = SentPage<J>> + use<J> {
        let page = ImportPage { bucket: self.bucket.clone(), replaces, keys: std::mem::take(&mut self.keys) };
        let jobs = std::mem::take(&mut self.jobs);
        self.bytes = 0;
        async move { SentPage { jobs, response: client.admin().request(None, ClientRequest::Import(page)).await } }
    }

    /// Yields each job, with whether its key is known to be written.
    pub fn finish(&mut self, page: SentPage<J>) -> impl Iterator<Item = (J, bool)> + use<J> {
        let mut is_written = vec![false; page.jobs.len()];
        match page.response {
            Ok(ClientResponse::Restored(Restored(positions))) if !positions.is_empty() => {
                for position in positions.into_iter().filter(|position| *position < page.jobs.len()) {
                    is_written[position] = true;
                }
            }
            // Pages need the admin permission, and the nodes log each refusal.
            Err(error) if error.is_denied() => self.keys_to_skip = usize::MAX,
            _ => self.keys_to_skip = self.keys_to_skip.max(SKIPPED_PAGES * page.jobs.len()),
        }
        page.jobs.into_iter().zip(is_written)
    }
}
