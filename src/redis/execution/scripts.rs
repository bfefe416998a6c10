//! `EVAL`, `EVALSHA`, `FCALL` and `SCRIPT`.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_lua as lua;
use kv_node::NodeHandle;
use kv_node::redis::Feature;
use kv_node::script_cache::sha1_hex;
use kv_resp::Reply;

use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult, script_error};
use crate::pacer::Pacer;
use crate::store::Client;
use crate::store::program::Script;
use crate::table::{Access, Call, Handler, Scripting};

const DIGEST_BYTES: usize = 40;
const NO_SCRIPT: CommandError =
    CommandError::Coded(std::borrow::Cow::Borrowed("NOSCRIPT No matching script. Please use EVAL."));

/// Whether a call has to wait for other nodes, in [`prefetch`] or [`StagedScripts::commit`].
pub fn needs_peers(call: &Call, client: &Client) -> bool {
    match call.command.handler {
        Handler::Scripting(Scripting::EvalSha) => client.node().scripts.get(&call.words[1]).is_none(),
        Handler::Scripting(Scripting::Function) => !client.channel.shared.functions.is_current(client.node()),
        handler => matches!(handler, Handler::Scripting(Scripting::Exists | Scripting::Flush)),
    }
}

/// Brings the scripts or the function that a call names into this node's caches, if they exist.
pub async fn prefetch(call: &Call, client: &Client) -> CommandResult<()> {
    let digests = match call.command.handler {
        Handler::Scripting(Scripting::EvalSha) => &call.words[1..2],
        Handler::Scripting(Scripting::Exists) => call.arguments().rest(),
        Handler::Scripting(Scripting::Function) => return Box::pin(client.functions()).await.map(drop),
        _ => return Ok(()),
    };
    let mut pacer = Pacer::default();
    for digest in digests {
        client.node().find_script(digest).await;
        pacer.pace(0).await;
    }
    Ok(())
}

/// Changes to the script cache that later commands of a transaction see, and that an abort discards.
#[derive(Default)]
pub struct StagedScripts {
    is_flushed: bool,
    loaded: BTreeMap<Vec<u8>, Bytes>,
}

impl StagedScripts {
    /// Parses `EVAL` and its variants. The script has only the first key, so this also returns their number.
    pub fn parse_eval(&mut self, call: &Call, kind: Scripting, client: &Client) -> CommandResult<(Script, usize)> {
        let (node, mut arguments) = (client.node(), call.arguments());
        let script = arguments.bytes()?;
        if kind == Scripting::EvalSha && script.len() != DIGEST_BYTES {
            return Err(NO_SCRIPT);
        }
        let (keys, arguments) = split_keys(&mut arguments)?;
        let source = match kind {
            Scripting::Function => function_script(script, client)?,
            Scripting::EvalSha => self.get(script, node).ok_or(NO_SCRIPT)?,
            _ => self.load(script, node).map(|_| script.clone())?,
        };

        let (flags, is_read_command) =
            (lua::flags(&source).map_err(script_error)?, call.command.access == Access::Read);
        if is_read_command && flags.has_shebang && !flags.no_writes {
            return Err(CommandError::other("Can not execute a script with write flag using *_ro command."));
        }
        let is_read_only = is_read_command || flags.no_writes;
        Ok((Script { source, key: keys.first().cloned(), arguments: arguments.to_vec(), is_read_only }, keys.len()))
    }

    /// Checks a new script's syntax. Returns the digest.
    pub fn load(&mut self, source: &Bytes, node: &NodeHandle) -> CommandResult<String> {
        // This rejects an oversized source before it is hashed.
        lua::flags(source).map_err(script_error)?;
        let digest = sha1_hex(source);
        if self.get(digest.as_bytes(), node).is_none() {
            lua::check(source).map_err(script_error)?;
            self.loaded.insert(digest.clone().into(), source.clone());
        }
        Ok(digest)
    }

    pub fn exists(&self, digests: &[Bytes], node: &NodeHandle) -> Reply {
        Reply::Array(digests.iter().map(|digest| Reply::Integer(self.get(digest, node).is_some().into())).collect())
    }

    pub fn flush(&mut self, arguments: &mut Arguments) -> CommandResult {
        if !matches!((arguments.keyword().as_deref(), arguments.rest()), (None | Some("ASYNC" | "SYNC"), [])) {
            return Err(CommandError::other("SCRIPT FLUSH only support SYNC|ASYNC option"));
        }
        *self = StagedScripts { is_flushed: true, loaded: BTreeMap::new() };
        Ok(Reply::OK)
    }

    pub async fn commit(self, node: &NodeHandle) {
        if self.is_flushed {
            node.flush_scripts().await;
        }
        let mut pacer = Pacer::default();
        for source in self.loaded.values() {
            node.scripts.insert(source);
            pacer.pace(source.len()).await;
        }
    }

    /// [`StagedScripts::commit`] for a single call that does not need peers.
    pub fn commit_locally(self, node: &NodeHandle) {
        for source in self.loaded.values() {
            node.scripts.insert(source);
        }
    }

    fn get(&self, digest: &[u8], node: &NodeHandle) -> Option<Bytes> {
        let cached = node.scripts.get(digest).filter(|_| !self.is_flushed);
        cached.or_else(|| self.loaded.get(&digest.to_ascii_lowercase()).cloned())
    }
}

/// The keys and the other arguments, from `numkeys` on.
pub fn split_keys<'a>(arguments: &mut Arguments<'a>) -> CommandResult<(&'a [Bytes], &'a [Bytes])> {
    let count =
        usize::try_from(arguments.integer()?).map_err(|_| CommandError::other("Number of keys can't be negative"))?;
    arguments
        .rest()
        .split_at_checked(count)
        .ok_or(CommandError::other("Number of keys can't be greater than number of args"))
}

fn function_script(name: &[u8], client: &Client) -> CommandResult<Bytes> {
    // A restore can bring libraries into a cluster with older nodes, so the check belongs to the call.
    if !client.node().redis.gate.allows(Feature::Streams) {
        return Err(CommandError::other("functions need release 0.1.3 or newer on every node; nothing was written"));
    }
    let script = client.channel.shared.functions.latest().script(name, &client.node().scripts);
    script.ok_or(CommandError::other("Function not found"))
}
