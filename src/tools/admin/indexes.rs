//! Reads and copies the definitions of a bucket's search indexes.

use kv_cli_runtime::CliError;
use kv_client::Client;
use kv_search::Schema;
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::index::{IndexChange, IndexDefinition};

/// Empty for an ordinary bucket.
pub async fn read(client: &Client, bucket: &str) -> Result<Vec<IndexDefinition>, CliError> {
    match client.admin().request(None, ClientRequest::Indexes(bucket.to_owned().into())).await? {
        ClientResponse::Indexes(definitions) => Ok(definitions),
        _ => Err(CliError::unexpected_response()),
    }
}

pub async fn change(client: &Client, bucket: &str, change: IndexChange) -> Result<(), CliError> {
    client.admin().request(None, ClientRequest::ChangeIndex(bucket.to_owned().into(), change.into())).await?;
    Ok(())
}

/// Creates an index and its aliases, except for those whose names are in `kept`. Returns whether it wrote the index.
pub async fn store(
    client: &Client,
    bucket: &str,
    new: &IndexDefinition,
    kept: &[IndexDefinition],
) -> Result<bool, CliError> {
    let is_free = |name: &String| kept.iter().flat_map(IndexDefinition::names).all(|own| own != name);
    if is_free(&new.name) {
        change(client, bucket, IndexChange::Replace(IndexDefinition { aliases: vec![], ..new.clone() })).await?;
    }
    for alias in new.aliases.iter().filter(|alias| is_free(alias)).cloned() {
        change(client, bucket, IndexChange::AddAlias { alias, index: new.name.clone(), may_exist: true }).await?;
    }
    Ok(is_free(&new.name))
}

/// An application leaves out the defaults that `FT.INFO` lists.
pub fn is_equivalent(one: &IndexDefinition, other: &IndexDefinition) -> bool {
    one.name == other.name && Schema::parse(&one.arguments) == Schema::parse(&other.arguments)
}
