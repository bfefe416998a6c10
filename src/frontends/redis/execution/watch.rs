//! The keys that a connection watches, in buckets of either kind.

use bytes::Bytes;
use kv_resp::Reply;

use super::data_path::DataPath;
use super::ordinary::watch::WatchedVersions;
use super::transactional::watch::WatchedTokens;
use super::watch_size::WatchSize;
use crate::error::CommandResult;
use crate::store::Client;

#[derive(Default)]
pub struct WatchedKeys {
    pub versions: WatchedVersions,
    pub tokens: WatchedTokens,
    /// A `WATCH` failed. A client that has already sent `EXEC` must not get an unguarded transaction.
    pub is_incomplete: bool,
    size: WatchSize,
}

impl WatchedKeys {
    pub async fn watch(&mut self, client: &Client, names: &[Bytes]) -> CommandResult {
        let client = &client.with_majority_reads();
        let result = match DataPath::of(client) {
            DataPath::Ordinary => self.versions.read(client, names, &mut self.size).await,
            DataPath::Transactional => self.tokens.read(client, names, &mut self.size).await,
        };
        self.is_incomplete |= result.is_err();
        result.map(|()| Reply::OK)
    }
}
