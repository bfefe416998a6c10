//! Reads the function libraries of a Redis server.

use std::collections::HashMap;

use kv_cli_runtime::note;
use redis::{Value, cmd, from_redis_value_ref};

use super::error::{Error, reply};
use super::info::Info;
use super::server::Server;
use crate::dataset::Libraries;

/// Fails only if the connection breaks, so that the keys are copied in any other case.
pub fn read(server: &mut Server, info: &Info, libraries: &mut Libraries) -> Result<(), Error> {
    if info.libraries() == Some(0) {
        return Ok(());
    }
    let listed =
        reply(server.query::<Vec<HashMap<String, Value>>>(cmd("FUNCTION").arg("LIST").arg("WITHCODE").take()))?;
    let listed = listed.unwrap_or_else(|reason| {
        if info.libraries().is_some() {
            libraries.fail(&Error::Reply(reason).fatal(&server.address));
        } else if !reason.contains("unknown command") {
            libraries.is_unknown = true;
            note(format_args!("warning: if the server has function libraries, they are not copied: {reason}"));
        }
        vec![]
    });
    for fields in listed {
        let code = fields.get("library_code").and_then(|code| from_redis_value_ref::<Vec<u8>>(code).ok());
        libraries.add(code.unwrap_or_default().into());
    }
    Ok(())
}
