//! The dump of `kv-server redis`, which goes straight to its file.

use std::io::{BufRead, Write};
use std::sync::Arc;
use std::time::Duration;

use kv_backup::snapshot::Snapshot;
use kv_cli_runtime::page_file::LARGE_BYTES;
use kv_cli_runtime::{Progress, now_ms};
use kv_client::Client;
use kv_core::collection::AnyContents;
use kv_core::collection::patch::whole_bytes;
use kv_core::database::database_number;
use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_lua::Library;
use kv_rdb::{Encoder, Error, Reader, Version};
use kv_transactions::Group;
use kv_transactions::view::{ShardView, Value, ViewReader, ViewedKey};
use tokio::task::yield_now;
use tokio::time::sleep;

use super::rdb::{Output, encode_snapshot};
use crate::libraries;

/// A database that is being created has no replica for a moment.
const ATTEMPTS: u32 = 200;
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// A save can be cancelled after this many keys.
const KEYS_PER_TURN: usize = 1024;

/// Redis ignores a field that it does not know.
const CACHE_LIMIT: &[u8] = b"kv-maxmemory";

/// The data of a dump, which later writes do not change.
pub struct Contents {
    pub libraries: Vec<Library>,
    /// The `maxmemory` above which the server evicts keys.
    pub cache_limit: Option<u64>,
    keys: Keys,
}

enum Keys {
    Local { views: Vec<ShardView>, now_ms: u64 },
    Cluster { snapshot: Box<Snapshot>, client: Client },
}

impl Contents {
    /// One moment of a single node. `shards` lists those of all its databases.
    pub async fn of_node(client: &Client, shards: impl Fn() -> Option<Vec<Arc<Group>>>) -> Result<Contents, String> {
        let mut attempts = 1;
        loop {
            match Contents::try_of_node(client, &shards).await {
                Err(_) if attempts < ATTEMPTS => attempts += 1,
                result => return result,
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn try_of_node(client: &Client, shards: &impl Fn() -> Option<Vec<Arc<Group>>>) -> Result<Contents, String> {
        let ids = |groups: &[Arc<Group>]| Vec::from_iter(groups.iter().map(|group| group.id()));
        let read_libraries = async || libraries::read(client).await.map_err(|error| error.to_string());
        let (libraries, version) = read_libraries().await?;
        let groups = shards().ok_or("a database is no longer transactional")?;
        let keys = Keys::Local { views: ShardView::of_all(&groups)?, now_ms: now_ms() };
        if shards().is_none_or(|later| ids(&later) != ids(&groups)) || read_libraries().await?.1 != version {
            return Err("the functions or the databases keep changing; try again".into());
        }
        Ok(Contents { libraries, cache_limit: None, keys })
    }

    /// Each shard has a moment of its own. The node `serving` is read in small pages.
    pub async fn of_cluster(client: Client, serving: Option<NodeId>) -> Result<Contents, String> {
        let (libraries, _) = libraries::read(&client).await.map_err(|error| error.to_string())?;
        let snapshot = Snapshot::take(&client).await.map_err(|error| error.to_string())?;
        if let Some(node) = serving {
            snapshot.shrink_pages_of(node).await.map_err(|error| error.to_string())?;
        }
        Ok(Contents { libraries, cache_limit: None, keys: Keys::Cluster { snapshot: snapshot.into(), client } })
    }

    /// Writes the input of [`kv_rdb::finish_file`], and blocks meanwhile. See [`Encoder::for_server`] for `newest`.
    pub async fn write(self, mut output: Output, newest: Option<Version>) -> Result<Version, String> {
        output.write_all(&kv_rdb::BLANK_HEADER).map_err(|error| error.to_string())?;
        let mut encoder = Encoder::for_server(output, newest);
        if let Some(limit) = self.cache_limit {
            encoder.field(CACHE_LIMIT, limit.to_string().as_bytes()).map_err(|error| error.to_string())?;
        }
        for library in &self.libraries {
            encoder.library(&library.source).map_err(|error| error.to_string())?;
        }
        match self.keys {
            Keys::Local { views, now_ms } => {
                for view in views {
                    let reader = view.into_reader();
                    encode_shard(&mut encoder, &reader, now_ms).await.map_err(|error| match error {
                        Error::Page(error) => reader.report(&error),
                        other => other.to_string(),
                    })?;
                }
            }
            Keys::Cluster { mut snapshot, client } => {
                let zero = kv_admin::buckets::database_zero(&client).await.map_err(|error| error.to_string())?;
                let includes = move |key: &Key| zero.database_of(&key.bucket).is_some();
                let encoded = encode_snapshot(encoder, &mut snapshot, &includes, &mut Progress::hidden()).await;
                (encoder, _) = encoded.map_err(|error| error.to_string())?;
            }
        }
        let (mut output, version) = encoder.finish();
        output.flush().map(|()| version).map_err(|error| error.to_string())
    }
}

/// Reads [`Contents::cache_limit`] from a file.
pub fn cache_limit_of(file: impl BufRead) -> Option<u64> {
    let (_, value) = Reader::new(file, 0).ok()?.first_field().filter(|(name, _)| name == CACHE_LIMIT)?;
    str::from_utf8(&value).ok()?.parse().ok()
}

async fn encode_shard(encoder: &mut Encoder<Output>, shard: &ViewReader, now_ms: u64) -> kv_rdb::Result<()> {
    let database = database_number(shard.bucket()).unwrap_or(0);
    for (number, key) in shard.keys(now_ms).enumerate() {
        if number.is_multiple_of(KEYS_PER_TURN) {
            yield_now().await;
        }
        let ViewedKey { name, value, expires_ms } = key?;
        let encoder = encoder.key(database, name, expires_ms);
        let collection = match value {
            Value::String(string) => {
                encoder.string(&string)?;
                continue;
            }
            // The encoder reads the parts twice.
            Value::Paged(paged) if whole_bytes(&paged.root) > LARGE_BYTES => {
                encoder.collection(&|visit| paged.parts(now_ms).try_for_each(|part| visit(&part?)))?;
                continue;
            }
            Value::Paged(paged) => paged.open()?,
            Value::Collection(collection) => collection,
        };
        let contents = AnyContents::of(&collection, now_ms)?;
        encoder.collection(&|visit| visit(&contents))?;
    }
    Ok(())
}
