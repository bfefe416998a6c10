//! Counts writes to one large collection of `kv-server redis`.

use std::path::PathBuf;

use super::callgrind::Callgrind;
use super::{BATCH, Request, Row, count};
use crate::BenchError;
use crate::driver::{Command, RespConnection, words};
use crate::machine::program_beside;
use crate::peers::Servers;
use crate::setup::temporary_directory;

/// The hash then has about as many pages as a batch has commands. The number is a prime.
const FIELDS: usize = 1201;
const WARMUP_BATCHES: usize = 20;
/// Under callgrind, the node must not seem slow.
const SETTINGS: [(&str, &str); 4] = [
    ("storage.sync", "never"),
    ("timing.request_timeout_ms", "60000"),
    ("timing.peer_timeout_ms", "30000"),
    ("timing.slow_request_ms", "60000"),
];

/// Each value differs from the one that it replaces, because an equal one would change no page.
fn command(request: Request, number: usize) -> Command {
    let width = request.value_bytes().unwrap_or_default();
    match request {
        Request::SingleHset => words(&format!("HSET hash field:{} {number:0width$}", number * 577 % FIELDS)),
        _ => words(&format!("LPUSH list {number:0width$}")),
    }
}

pub async fn count_all(server: Option<PathBuf>, requests: &[Request]) -> Result<Vec<Row>, BenchError> {
    let profiles = temporary_directory(None)?;
    let callgrind = Callgrind(profiles.path().into());
    let mut server = callgrind.command(&server.map_or_else(|| program_beside("kv-server"), Ok)?);
    server.args(["redis", "--save", "", "--databases", "1"]);
    for (key, value) in SETTINGS {
        server.args(["--kv-set", key, value]);
    }
    let server = Servers::single(server, None).await?;
    let mut connection = RespConnection::open(&server.addresses[0]).await?;
    let mut rows = vec![];
    for &request in requests {
        let mut numbers = 0..;
        let mut send = async |batches| {
            for _ in 0..batches {
                let commands = Vec::from_iter(numbers.by_ref().take(BATCH).map(|number| command(request, number)));
                connection.pipeline(&commands, &mut |_| ()).await?;
            }
            Ok(())
        };
        send(WARMUP_BATCHES).await?;
        rows.push(Row { request, instructions: count(&callgrind, &server.process_ids(), send).await? });
    }
    Ok(rows)
}
