//! Which databases of the source are imported, and into which buckets.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_cli_runtime::CliError;
use kv_client::{Client, ClientError};
use kv_core::database::DatabaseZero;
use kv_core::key::Key;
use kv_wire::capabilities::Capabilities;

use crate::databases::DATABASES;

/// The default imports all databases into a new `kv-server redis`.
#[derive(Clone, Default)]
pub struct Mapping {
    /// That of the target cluster.
    pub zero: DatabaseZero,
    pub database: Option<u32>,
    /// Replaces the usual bucket of `database`, or of database 0.
    pub bucket: Option<String>,
}

impl Mapping {
    /// `None` if all databases are imported.
    pub fn only(&self) -> Option<u32> {
        self.database.or(self.bucket.as_ref().map(|_| 0))
    }

    pub fn includes(&self, database: u32) -> bool {
        self.only().is_none_or(|only| only == database)
    }

    /// Fails if the keys of this database would be left out although the user has not chosen another.
    pub fn check_unambiguous(&self, database: u32) -> Result<(), CliError> {
        if self.database.is_some() || self.includes(database) {
            return Ok(());
        }
        Err(CliError::Usage(format!(
            "the source has keys in database {database}, and --bucket takes one database; choose it with --database. \
             Nothing was written"
        )))
    }

    pub fn bucket_of(&self, database: u32) -> String {
        self.bucket.clone().unwrap_or_else(|| self.zero.bucket_of(database))
    }

    pub fn key_of(&self, database: u32, name: impl Into<Bytes>) -> Key {
        Key { bucket: self.bucket_of(database).into(), name: name.into() }
    }

    /// The database of the source that is imported into this bucket.
    pub fn database_of(&self, bucket: &[u8]) -> Option<u32> {
        match &self.bucket {
            Some(chosen) => self.only().filter(|_| chosen.as_bytes() == bucket),
            None => self.zero.database_of(bucket).filter(|database| self.includes(*database)),
        }
    }

    /// The databases whose buckets must equal the source, even if it has no keys in them.
    pub async fn covered_databases(&self, client: &Client) -> Result<BTreeSet<u32>, ClientError> {
        if let Some(only) = self.only() {
            return Ok([only].into());
        }
        let configured = capabilities(client).await?.map_or(0, |node| node.databases);
        Ok((0..configured.max(DATABASES)).collect())
    }
}

/// `None` if the user lacks the watch permission.
pub async fn capabilities(client: &Client) -> Result<Option<Capabilities>, ClientError> {
    match client.admin().capabilities().await {
        Err(error) if error.is_denied() => Ok(None),
        result => result.map(Some),
    }
}
