//! Writes the keys of a cluster or a backup as JSON Lines or as an RDB file.

pub mod json;
pub mod rdb;
pub mod source;

use kv_backup::stored::StoredBackup;
use kv_client::Client;

pub enum Origin<'a> {
    Cluster(Client),
    Backup(&'a StoredBackup),
}
