//! Copies the function libraries of a Redis server into the znode from which the nodes load them.

use std::collections::HashMap;

use kv_client::Client;
use kv_lua::Library;
use kv_resp::Reply;

use redis::{Value, cmd, from_redis_value_ref};

use super::info::Info;
use super::server::{Error, Server, reply};
use crate::exit::{CliError, Exit};
use crate::output::note;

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
    if !libraries.is_empty() {
        match crate::libraries::store(client, &libraries, if skip_existing { &[] } else { &libraries }).await {
            Ok(copied) => outcome.copied = copied,
            Err(error) => outcome.fail(&error),
        }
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
