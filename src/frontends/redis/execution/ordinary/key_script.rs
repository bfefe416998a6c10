//! Runs scripts on the entry of one key, as in an ordinary bucket.

use bytes::Bytes;
use kv_core::{allowance, mutant};
use kv_lua::{self as lua, Budget, Invocation, ReplyUse};
use kv_node::runtime::env::{Moment, now};
use kv_resp::Reply;
use kv_wire::peer::TopicKind;

use crate::arguments::weight;
use crate::error::{CommandError, CommandResult, transactions_advice};
use crate::execution::full_bucket::ScriptCheck;
use crate::execution::join::Joiner;
use crate::execution::one_key;
use crate::execution::script_inputs::{ServerCommands, is_server_command};
use crate::execution::scripts::{NOT_IN_SCRIPTS, resolve_in_script};
use crate::execution::step::{Decomposed, decompose};
use crate::semantics::Entry;
use crate::store::program::{Script, ScriptCall};
use crate::store::script_inputs::{Missing, ScriptInputs, Source, Subscriptions};
use crate::table::{Flag, Handler};

const PUBLISHED_BYTES_MAX: usize = 4 << 20;

/// What the scripts of one request share.
pub struct Scripts {
    budget: Budget,
    began: Moment,
    subscriptions: Option<Subscriptions>,
    pub count: usize,
}

impl Scripts {
    pub fn new() -> Scripts {
        let budget = if allowance::is_limited() { Budget::brief() } else { Budget::default() };
        Scripts { budget, began: now(), subscriptions: None, count: 0 }
    }

    /// A script that fails or lacks an input leaves `entry` as it was.
    pub fn run(
        &mut self,
        call: &ScriptCall,
        inputs: Option<&ScriptInputs>,
        entry: &mut Entry,
    ) -> Result<Result<Reply, Reply>, Missing> {
        if self.count == 0 {
            self.subscriptions = inputs.and_then(|inputs| inputs.subscriptions.clone());
        }
        self.count += 1;
        let ScriptCall { ref script, protocol, seed, is_bucket_full } = *call;
        let source = Source::find(&script.source, inputs)?;
        let room = match ScriptCheck::new(source.head(), is_bucket_full) {
            Ok(room) => room,
            Err(full) => return Ok(Err(full.into())),
        };
        let published = Published::default();
        let server = ServerCommands::new(inputs, self.subscriptions.as_ref());
        let mut run = ScriptRun { script, draft: entry.clone(), published, room, server, began: self.began };
        let (keys, arguments) = (script.key.as_slice(), &script.arguments);
        let invocation = Invocation { source: &source.text, shebang: source.shebang, keys, arguments, protocol, seed };
        let mut redis_call = |words: &[Bytes], reply_use| run.call(words, reply_use).unwrap_or_else(Reply::from);
        let result = lua::execute(invocation, &mut self.budget, &mut redis_call);
        let ScriptRun { draft, published: Published { messages, .. }, server, .. } = run;
        server.finish()?;
        if result.is_err() && self.budget.is_spent() {
            // On an event loop, only the brief budget is spent, and a worker will run the script again.
            let _ = allowance::spend(usize::MAX);
        }
        if result.is_ok() || mutant!(KeepWhatFailed) {
            *entry = draft;
        } else if let Some(error) = draft.page_error() {
            entry.set_page_error(error);
        }
        Ok(result.map(|reply| match messages.is_empty() {
            true => reply,
            false => Reply::Publishing { reply: Box::new(reply), messages },
        }))
    }
}

/// The messages of a script. The client's node sends them once the script has taken effect.
#[derive(Default)]
struct Published {
    messages: Vec<(TopicKind, Bytes, Bytes)>,
    bytes: usize,
}

impl Published {
    fn add(&mut self, kind: TopicKind, words: &[Bytes]) -> CommandResult<()> {
        self.bytes += weight(words);
        if self.bytes > PUBLISHED_BYTES_MAX {
            return Err(CommandError::other(format!("a script may publish at most {PUBLISHED_BYTES_MAX} bytes")));
        }
        self.messages.push((kind, words[1].clone(), words[2].clone()));
        Ok(())
    }
}

struct ScriptRun<'a, 'e> {
    script: &'a Script,
    draft: Entry<'e>,
    published: Published,
    room: ScriptCheck,
    server: ServerCommands<'a>,
    began: Moment,
}

impl ScriptRun<'_, '_> {
    fn call(&mut self, words: &[Bytes], reply_use: ReplyUse) -> CommandResult {
        let ScriptRun { script, draft: entry, published, room, server, began } = self;
        if reply_use == ReplyUse::PermissionOnly {
            return Ok(Reply::Integer(server.allowed_call(words)?.is_some().into()));
        }
        let call = resolve_in_script(words, script.is_read_only, server)?;
        if let [Flag::Publishes(kind)] = call.command.flags {
            published.add(*kind, words)?;
            if reply_use == ReplyUse::Discarded {
                return Ok(Reply::Null);
            }
            return server.count_receivers(*kind, &words[1]);
        }
        if call.reads_any_key() || call.keys().any(|key| script.key.as_ref() != Some(key)) {
            let advice = transactions_advice(b"BUCKET");
            return Err(CommandError::other(format!(
                "a script may access only KEYS[1], because keys live on different nodes; {advice}"
            )));
        }
        room.check(&call)?;
        match decompose(call)? {
            Decomposed::One(_, call) => call.apply(entry),
            Decomposed::Many(split) => {
                let mut joiner = Joiner::new(split.join, split.len());
                for (part, (_, call)) in split.enumerate() {
                    joiner.add(part, call.apply(entry).unwrap_or_else(Reply::from));
                }
                Ok(joiner.finish())
            }
            Decomposed::Other(call) => match call.command.handler {
                // It has no valid keys, and says why.
                Handler::Multi(function) => one_key::apply(function, call.arguments(), entry),
                Handler::Stateless(function) => {
                    function(&mut call.arguments(), entry.now_ms() + began.elapsed().as_millis() as u64)
                }
                _ if is_server_command(&call) => server.reply(call),
                _ => Err(CommandError::other(NOT_IN_SCRIPTS)),
            },
        }
    }
}
