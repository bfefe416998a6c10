//! Creates the search indexes of a backup. The shards then build them from the keys.

use kv_admin::indexes;
use kv_cli_runtime::{CliError, note};
use kv_client::Client;
use kv_wire::index::IndexDefinition;

/// Keeps an index that exists, unless it `overwrites`. Returns the names of those that it has written.
pub async fn restore(
    client: &Client,
    bucket: &str,
    definitions: &[IndexDefinition],
    overwrites: bool,
) -> Result<Vec<String>, CliError> {
    let kept = if overwrites { vec![] } else { indexes::read(client, bucket).await? };
    let mut restored = vec![];
    for definition @ IndexDefinition { name, .. } in definitions {
        let stored = indexes::store(client, bucket, definition, &kept).await;
        if stored.inspect_err(|_| note(format_args!("note: index {name} was not restored")))? {
            restored.push(name.clone());
        } else if !kept.iter().any(|own| indexes::is_equivalent(own, definition)) {
            note(format_args!("note: index {name} differs from the backup, and was kept; see --overwrite-metadata"));
        }
    }
    Ok(restored)
}
