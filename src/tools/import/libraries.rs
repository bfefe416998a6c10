//! The znode from which the nodes load their function libraries.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_admin::Tree;
use kv_cli_runtime::CliError;
use kv_client::Client;
use kv_core::msgpack;
pub use kv_lua::Library;
use kv_wire::tree::{FUNCTIONS, FUNCTIONS_BYTES_MAX};

const WRITE_ATTEMPTS: usize = 10;

/// Also returns the znode's version.
pub async fn read(client: &Client) -> Result<(Vec<Library>, Option<u64>), CliError> {
    let znode = Tree { client, sync: true }.get(FUNCTIONS).await?;
    let (data, version) = znode.map(|znode| (znode.data, znode.stat.version)).unzip();
    Ok((decode(&data.unwrap_or_default())?, version))
}

/// Removes the libraries with the names of `replaced`, adds those of `new` whose names are free, and counts these.
/// It is one write, because a function may have moved from one library to another.
pub async fn store(client: &Client, new: &[Library], replaced: &[Library]) -> Result<usize, CliError> {
    let has = |libraries: &[Library], library: &Library| libraries.iter().any(|other| other.name == library.name);
    for _ in 0..WRITE_ATTEMPTS {
        let (mut kept, version) = read(client).await?;
        kept.retain(|library| !has(replaced, library));
        let added = Vec::from_iter(new.iter().filter(|library| !has(&kept, library)).cloned());
        let tree = Tree { client, sync: true };
        let count = added.len();
        if tree.put(FUNCTIONS, encode(&[kept, added].concat())?, version).await?.is_some() {
            return Ok(count);
        }
    }
    Err(CliError::Usage("other clients keep changing them; run the same command again".into()))
}

/// Fails if [`store`] would, when `new` replaces the libraries of the same names.
pub async fn check(client: &Client, new: &[Library]) -> Result<(), CliError> {
    let (mut kept, _) = read(client).await?;
    kept.retain(|library| new.iter().all(|other| other.name != library.name));
    encode(&[&kept, new].concat()).map(drop)
}

pub fn decode(data: &[u8]) -> Result<Vec<Library>, CliError> {
    let damaged =
        |_| CliError::Usage(format!("the znode {FUNCTIONS} holds no libraries; FUNCTION FLUSH overwrites it"));
    if data.is_empty() { Ok(vec![]) } else { msgpack::decode(data).map_err(damaged) }
}

fn encode(libraries: &[Library]) -> Result<Bytes, CliError> {
    let mut functions = libraries.iter().flat_map(|library| &library.functions);
    let mut names = BTreeSet::new();
    if let Some(function) = functions.find(|function| !names.insert(function.name.to_ascii_lowercase())) {
        return Err(CliError::Usage(format!(
            "function {} already exists in another library; remove that with FUNCTION DELETE",
            function.name
        )));
    }
    let data = msgpack::encode(libraries);
    if data.len() > FUNCTIONS_BYTES_MAX {
        return Err(CliError::Usage(format!("all libraries together are limited to {FUNCTIONS_BYTES_MAX} bytes")));
    }
    Ok(data.into())
}
