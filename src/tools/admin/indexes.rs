//! Reads and copies the definitions of a bucket's search indexes.

use kv_cli_runtime::CliError;
use kv_client::{Client, ClientError};
use kv_core::request::Failure;
use kv_search::Schema;
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::index::{IndexChange, IndexDefinition};

/// Empty for an ordinary bucket, and in a cluster with a node of release 0.1.5 or older, which cannot have any.
pub async fn read(client: &Client, bucket: &str) -> Result<Vec<IndexDefinition>, CliError> {
    if !is_supported(client).await? {
        return Ok(vec![]);
    }
    match client.request(None, ClientRequest::Indexes(bucket.to_owned().into())).await {
        Ok(ClientResponse::Indexes(definitions)) => Ok(definitions),
        Ok(_) => Err(CliError::unexpected_response()),
        // The request has reached another node, which does not know it.
        Err(ClientError::Failure(Failure::Invalid(_))) => Ok(vec![]),
        Err(error) => Err(error.into()),
    }
}

async fn is_supported(client: &Client) -> Result<bool, CliError> {
    Ok(client.capabilities().await?.is_some_and(|node| node.commands.iter().any(|name| name == "ft.create")))
}

pub async fn change(client: &Client, bucket: &str, change: IndexChange) -> Result<(), CliError> {
    client.request(None, ClientRequest::ChangeIndex(bucket.to_owned().into(), change.into())).await?;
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
