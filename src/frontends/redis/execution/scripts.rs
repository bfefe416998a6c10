//! `EVAL`, `EVALSHA`, `FCALL` and `SCRIPT`.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_lua as lua;
use kv_node::NodeHandle;
use kv_node::redis::Feature;
use kv_node::redis::script_cache::sha1_hex;
use kv_resp::Reply;

use super::script_inputs::{ServerCommands, is_server_command};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult, script_error};
use crate::pacer::Pacer;
use crate::store::Client;
use crate::store::program::Script;
use crate::store::script_inputs::{ScriptInputs, Source, Subscriptions};
use crate::table::{Access, Call, Flag, Handler, Scripting};

const DIGEST_BYTES: usize = 40;
/// Lua's compiler is quadratic on some input, so a larger script is not compiled on an event loop.
const INLINE_SOURCE_BYTES_MAX: usize = 8 << 10;
const NO_SCRIPT: CommandError =
    CommandError::Coded(std::borrow::Cow::Borrowed("NOSCRIPT No matching script. Please use EVAL."));

/// Changes to the script cache that later commands of a transaction see, and that an abort discards.
#[derive(Default)]
pub struct StagedScripts {
    is_flushed: bool,
    loaded: BTreeMap<Vec<u8>, Bytes>,
    /// From [`StagedScripts::compile_ahead`], for the next command that is planned.
    syntax_check: Option<Result<(), Reply>>,
}

pub struct ParsedEval {
    /// It has only the first key.
    pub script: Script,
    pub key_count: usize,
    pub inputs: Box<ScriptInputs>,
}

impl StagedScripts {
    /// Parses `EVAL` and its variants.
    pub fn parse_eval(&mut self, call: &Call, kind: Scripting, client: &Client) -> CommandResult<ParsedEval> {
        let (node, mut arguments) = (client.node(), call.arguments());
        let script = arguments.bytes()?;
        if kind == Scripting::EvalSha && script.len() != DIGEST_BYTES {
            return Err(NO_SCRIPT);
        }
        let (keys, arguments) = split_keys(&mut arguments).map_err(|error| match (kind, error) {
            (Scripting::Function, CommandError::NotAnInteger) => CommandError::other("Bad number of keys provided"),
            (_, error) => error,
        })?;
        let mut inputs = match kind {
            Scripting::Function => function_inputs(script, client)?,
            Scripting::EvalSha => {
                let local_source = Some(self.get(script, node).ok_or(NO_SCRIPT)?);
                ScriptInputs { digest: Some(script.clone()), local_source, ..ScriptInputs::default() }
            }
            _ => self.load(script, node).map(|_| ScriptInputs::default())?,
        };
        inputs.restrictions = client.restrictions()?;
        if node.redis.gate.allows(Feature::Version10) {
            inputs.subscriptions = Some(Subscriptions::default());
        }
        let source = Source::find(script, Some(&inputs)).map_err(|_| NO_SCRIPT)?;
        let (flags, is_read_command) =
            (lua::flags(source.head()).map_err(script_error)?, call.command.access == Access::Read);
        if is_read_command && flags.has_shebang && !flags.no_writes {
            return Err(CommandError::other("Can not execute a script with write flag using *_ro command."));
        }
        let is_read_only = is_read_command || flags.no_writes;
        let script =
            Script { source: script.clone(), key: keys.first().cloned(), arguments: arguments.to_vec(), is_read_only };
        Ok(ParsedEval { script, key_count: keys.len(), inputs: Box::new(inputs) })
    }

    /// The script of an `EVAL` or `SCRIPT LOAD`, if it may take long to compile and has not been checked before.
    pub fn new_large_source(&self, call: &Call, client: &Client) -> Option<Bytes> {
        if !matches!(call.command.handler, Handler::Scripting(Scripting::Eval | Scripting::Load)) {
            return None;
        }
        let source = call.arguments().rest().first()?;
        // The flags reject an oversized source before it is hashed.
        if source.len() <= INLINE_SOURCE_BYTES_MAX || lua::flags(source).is_err() {
            return None;
        }
        self.get(sha1_hex(source).as_bytes(), client.node()).is_none().then(|| source.clone())
    }

    /// Checks the syntax of a large script on a worker. Call it before such a command is planned.
    pub async fn compile_ahead(&mut self, call: &Call, client: &Client) {
        self.syntax_check = None;
        if let Some(source) = self.new_large_source(call, client) {
            self.syntax_check = Some(client.workers().run(move || lua::check(&source).map(drop)).await);
        }
    }

    /// Checks a new script's syntax. Returns the digest.
    pub fn load(&mut self, source: &Bytes, node: &NodeHandle) -> CommandResult<String> {
        // This rejects an oversized source before it is hashed.
        lua::flags(source).map_err(script_error)?;
        let digest = sha1_hex(source);
        if self.get(digest.as_bytes(), node).is_none() {
            self.syntax_check.take().unwrap_or_else(|| lua::check(source).map(drop)).map_err(script_error)?;
            self.loaded.insert(digest.clone().into(), source.clone());
        }
        Ok(digest)
    }

    pub fn exists(&self, digests: &[Bytes], node: &NodeHandle) -> Reply {
        Reply::Array(digests.iter().map(|digest| Reply::Integer(self.get(digest, node).is_some().into())).collect())
    }

    pub fn show(&self, digest: &[u8], node: &NodeHandle) -> CommandResult {
        self.get(digest, node).map(Reply::Bulk).ok_or(NO_SCRIPT)
    }

    pub fn flush(&mut self, arguments: &mut Arguments) -> CommandResult {
        if !matches!((arguments.keyword().as_deref(), arguments.rest()), (None | Some("ASYNC" | "SYNC"), [])) {
            return Err(CommandError::other("SCRIPT FLUSH only support SYNC|ASYNC option"));
        }
        *self = StagedScripts { is_flushed: true, ..StagedScripts::default() };
        Ok(Reply::OK)
    }

    pub async fn commit(self, node: &NodeHandle) {
        if self.is_flushed {
            node.flush_scripts().await;
        }
        let mut pacer = Pacer::default();
        for source in self.loaded.values() {
            node.redis.scripts.insert(source);
            pacer.pace(source.len()).await;
        }
    }

    /// [`StagedScripts::commit`] for a single call that does not need peers.
    pub fn commit_locally(self, node: &NodeHandle) {
        for source in self.loaded.values() {
            node.redis.scripts.insert(source);
        }
    }

    fn get(&self, digest: &[u8], node: &NodeHandle) -> Option<Bytes> {
        let cached = node.redis.scripts.get(digest).filter(|_| !self.is_flushed);
        cached.or_else(|| self.loaded.get(&digest.to_ascii_lowercase()).cloned())
    }
}

/// Whether the call runs a script that is known to have the flag `no-writes`.
pub fn declares_no_writes(call: &Call, client: &Client) -> bool {
    let functions = &client.channel.shared.functions;
    let head = match call.command.handler {
        Handler::Scripting(Scripting::Eval) => Some(call.words[1].clone()),
        Handler::Scripting(Scripting::EvalSha) => client.node().redis.scripts.get(&call.words[1]),
        Handler::Scripting(Scripting::Function) if functions.is_current(client.node()) => {
            functions.latest().inputs(&call.words[1]).and_then(|inputs| inputs.shebang)
        }
        _ => None,
    };
    head.is_some_and(|head| lua::flags(&head).is_ok_and(|flags| flags.no_writes))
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

fn function_inputs(name: &[u8], client: &Client) -> CommandResult<ScriptInputs> {
    client.channel.shared.functions.latest().inputs(name).ok_or(CommandError::other("Function not found"))
}

pub const READ_ONLY_SCRIPT: &str = "Write commands are not allowed from read-only scripts.";
pub const NOT_IN_SCRIPTS: &str = "This Redis command is not allowed from script";

/// Also applies the script's restrictions.
pub fn resolve_in_script(words: &[Bytes], is_read_only: bool, server: &mut ServerCommands) -> CommandResult<Call> {
    let call = server.resolve(words).map_err(|error| match error {
        CommandError::Arity(_) => CommandError::other("Wrong number of args calling Redis command from script"),
        _ => CommandError::other("Unknown Redis command called from script"),
    })?;
    server.check_rules(&call)?;
    let not_allowed = CommandError::other(NOT_IN_SCRIPTS);
    match call.command.handler {
        Handler::Stateless(_) => return Ok(call),
        _ if call.command.has(Flag::SelectsDatabase) => return Ok(call),
        _ if let [Flag::Publishes(_)] = call.command.flags => return Ok(call),
        Handler::Key(_) | Handler::PerKey(..) | Handler::Multi(_) => {}
        _ if is_server_command(&call) => return Ok(call),
        Handler::Task(_) => {}
        _ => return Err(not_allowed),
    }
    if is_read_only && call.command.access != Access::Read {
        return Err(CommandError::other(READ_ONLY_SCRIPT));
    }
    Ok(call)
}
