//! Copies the function libraries of a Redis server into the znode from which the nodes load them.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use kv_client::Client;
use kv_core::msgpack;
use kv_lua::Library;
use kv_resp::Reply;
use kv_wire::tree::{FUNCTIONS, FUNCTIONS_BYTES_MAX};
use redis::{Value, cmd, from_redis_value_ref};

use super::info::Info;
use super::server::{Error, Server, reply};
use crate::backup::tree::Tree;
use crate::exit::{CliError, Exit};
use crate::output::note;

const WRITE_ATTEMPTS: usize = 10;

#[derive(Default)]
pub struct Outcome {
    pub copied: usize,
    /// Set if a library was left behind.
    pub exit: Option<Exit>,
}

impl Outcome {
    fn skip(&mut self, name: &str, reason: &str) {
        note(format_args!("skipped function library {}: {reason}", name.escape_debug()));
        self.exit = self.exit.max(Some(Exit::Usage));
    }

    fn fail(&mut self, error: &CliError) {
        note(format_args!("error: cannot copy the function libraries: {error}"));
        self.exit = self.exit.max(Some(error.exit()));
    }
}

/// Fails only if the connection to Redis breaks, so that the keys are copied in any other case.
pub async fn copy(server: &mut Server, info: &Info, client: &Client, skip_existing: bool) -> Result<Outcome, Error> {
    let mut outcome = Outcome::default();
    let libraries = read(server, info, &mut outcome)?;
    if !libraries.is_empty()
        && let Err(error) = store(Tree { client, sync: true }, &libraries, skip_existing, &mut outcome).await
    {
        outcome.fail(&error);
    }
    Ok(outcome)
}

fn read(server: &mut Server, info: &Info, outcome: &mut Outcome) -> Result<Vec<Library>, Error> {
    if info.libraries() == Some(0) {
        return Ok(vec![]);
    }
    let listed =
        reply(server.query::<Vec<HashMap<String, Value>>>(cmd("FUNCTION").arg("LIST").arg("WITHCODE").take()))?;
    let listed = listed.unwrap_or_else(|reason| {
        if info.libraries().is_some() {
            outcome.fail(&Error::Reply(reason).fatal(&server.address));
        } else if !reason.contains("unknown command") {
            note(format_args!("warning: if the server has function libraries, they are not copied: {reason}"));
        }
        vec![]
    });
    let mut libraries = vec![];
    for fields in listed {
        let field = |name| fields.get(name).and_then(|it| from_redis_value_ref::<Vec<u8>>(it).ok()).unwrap_or_default();
        let name = String::from_utf8_lossy(&field("library_name")).into_owned();
        match Library::load(field("library_code").into()) {
            Ok(library) => libraries.push(library),
            Err(Reply::Error(reason)) => outcome.skip(&name, &reason),
            Err(_) => outcome.skip(&name, "it does not load"),
        }
    }
    Ok(libraries)
}

/// Stores all libraries or none, because a function may have moved from one to another.
async fn store(tree: Tree<'_>, new: &[Library], skip_existing: bool, outcome: &mut Outcome) -> Result<(), CliError> {
    let has = |libraries: &[Library], library: &Library| libraries.iter().any(|other| other.name == library.name);
    for _ in 0..WRITE_ATTEMPTS {
        let (data, version) = tree.get(FUNCTIONS).await?.map(|znode| (znode.data, znode.stat.version)).unzip();
        let mut kept = decode(&data.unwrap_or_default())?;
        kept.retain(|library| skip_existing || !has(new, library));
        let added = Vec::from_iter(new.iter().filter(|library| !has(&kept, library)).cloned());
        let copied = added.len();
        if tree.put(FUNCTIONS, encode(&[kept, added].concat())?, version).await?.is_some() {
            outcome.copied = copied;
            return Ok(());
        }
    }
    Err(CliError::Usage("other clients keep changing them; run the same command again".into()))
}

fn decode(data: &[u8]) -> Result<Vec<Library>, CliError> {
    let damaged =
        |_| CliError::Usage(format!("the znode {FUNCTIONS} holds no libraries; FUNCTION FLUSH overwrites it"));
    if data.is_empty() { Ok(vec![]) } else { msgpack::decode(data).map_err(damaged) }
}

fn encode(libraries: &[Library]) -> Result<Bytes, CliError> {
    let (mut functions, mut names) = (libraries.iter().flat_map(|library| &library.functions), BTreeSet::new());
    if let Some(function) = functions.find(|function| !names.insert(function.name.to_ascii_lowercase())) {
        return Err(CliError::Usage(format!(
            "function {} already exists in another library; remove that with FUNCTION DELETE",
            function.name
        )));
    }
    let data = rmp_serde::to_vec(libraries).expect("libraries serialize into memory");
    if data.len() > FUNCTIONS_BYTES_MAX {
        return Err(CliError::Usage(format!("all libraries together are limited to {FUNCTIONS_BYTES_MAX} bytes")));
    }
    Ok(data.into())
}
