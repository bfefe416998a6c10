//! The search indexes of a source. Only their definitions are copied.

use kv_admin::indexes;
use kv_admin::indexes::is_equivalent;
use kv_cli_runtime::{CliError, Exit};
use kv_client::Client;
use kv_wire::index::{IndexChange, IndexDefinition};

#[derive(Default)]
pub struct Indexes {
    /// Each with its bucket in KV.
    pub found: Vec<(String, IndexDefinition)>,
    /// Why indexes are missing.
    pub errors: Vec<(String, Exit)>,
    /// Whether a server has not listed them.
    pub is_unknown: bool,
}

impl Indexes {
    /// Returns the number of indexes that were written.
    pub async fn store(&mut self, client: &Client, skips_existing: bool) -> usize {
        let mut count = 0;
        for (bucket, definition) in &self.found {
            match store(client, bucket, definition, skips_existing).await {
                Ok(is_written) => count += usize::from(is_written),
                Err(error) => self.errors.push(failure(&definition.name, &error)),
            }
        }
        count
    }

    pub async fn compare(&self, client: &Client) -> Result<Vec<String>, CliError> {
        let mut differences = Vec::from_iter(self.errors.iter().map(|(message, _)| message.clone()));
        for (bucket, wanted) in &self.found {
            if !indexes::read(client, bucket).await?.iter().any(|own| is_equivalent(own, wanted)) {
                differences.push(format!("index {} differs or is missing in KV", wanted.name));
            }
        }
        Ok(differences)
    }
}

pub async fn store(
    client: &Client,
    bucket: &str,
    new: &IndexDefinition,
    skips_existing: bool,
) -> Result<bool, CliError> {
    let mut kept = indexes::read(client, bucket).await?;
    kept.retain(|own| skips_existing || is_equivalent(own, new));
    indexes::store(client, bucket, new, &kept).await
}

pub async fn drop_if_exists(client: &Client, bucket: &str, name: &str) -> Result<(), CliError> {
    if indexes::read(client, bucket).await?.iter().any(|own| own.name == name) {
        indexes::change(client, bucket, IndexChange::Drop(name.into())).await?;
    }
    Ok(())
}

pub fn failure(name: &str, error: &CliError) -> (String, Exit) {
    (format!("skipped index {name}: {error}"), error.exit())
}
