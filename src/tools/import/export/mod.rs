//! Writes the keys of a cluster or a backup as JSON Lines or as an RDB file.

pub mod dump;
pub mod json;
pub mod rdb;
pub mod source;

use kv_backup::stored::StoredBackup;
use kv_cli_runtime::CliError;
use kv_client::Client;
use kv_core::database::DatabaseZero;

pub enum Origin<'a> {
    Cluster(Client),
    Backup(&'a StoredBackup),
}

impl Origin<'_> {
    pub async fn database_zero(&self) -> Result<DatabaseZero, CliError> {
        match self {
            Origin::Cluster(client) => kv_admin::buckets::database_zero(client).await,
            Origin::Backup(backup) => Ok(backup.manifest.database_zero()),
        }
    }
}
