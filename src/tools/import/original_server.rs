//! The znode with the newest RDB version of the server that the data has come from. Every node writes its dumps for it.

use kv_admin::Tree;
use kv_cli_runtime::CliError;
use kv_client::Client;
use kv_rdb::Version;

const ZNODE: &str = "/kv-rdb-version";

pub async fn read(client: &Client) -> Result<Option<Version>, CliError> {
    let record = Tree { client, sync: true }.read::<Option<u16>>(ZNODE).await?;
    Ok(record.and_then(|record| record.value).map(Version))
}

pub async fn store(client: &Client, version: Option<Version>) -> Result<(), CliError> {
    Tree { client, sync: true }.update(ZNODE, |stored| *stored = version.map(|version| version.0)).await
}
