//! What a bucket refuses once it has exceeded `max_bytes`. The rules are those of Redis's `maxmemory`.
//!
//! The client's node decides for an ordinary bucket, and the leader for a transactional one. Either decides once for a
//! whole command, transaction or script.

use bytes::Bytes;
use kv_core::request::{Change, Failure, Operation, bucket_full};
use kv_node::NodeHandle;

use super::scripts::declares_no_writes;
use crate::commands::replication::check_replicas;
use crate::error::{CommandError, CommandResult};
use crate::store::Client;
use crate::store::program::{Program, WireStep};
use crate::table::{Access, Call, Flag, Handler, Scripting, find_step};

pub fn adds_data(name: &[u8]) -> bool {
    find_step(name).is_some_and(|command| command.adds_data)
}

fn writes(call: &Call) -> bool {
    matches!(call.command.access, Access::Write | Access::Update)
}

#[inline]
pub fn check_call(call: &Call, is_full: bool) -> CommandResult<()> {
    if is_full { check_when_full(call) } else { Ok(()) }
}

fn check_when_full(call: &Call) -> CommandResult<()> {
    match call.command.handler {
        Handler::Scripting(Scripting::Eval) if writes(call) => ScriptCheck::new(&call.words[1], true).map(drop),
        _ if call.command.adds_data => Err(CommandError::BucketFull),
        _ => Ok(()),
    }
}

/// [`check_call`] on the client's node, which also refuses writes that lack replicas or that an import would overwrite.
#[inline]
pub fn check_room(call: &Call, client: &Client) -> CommandResult<()> {
    if writes(call) {
        let mut refusal = check_replicas(client);
        if refusal.is_ok() && client.node().ring.load().buckets.any_has_importer() {
            refusal = check_importer(call, client);
        }
        if refusal.is_err() && !declares_no_writes(call, client) {
            return refusal;
        }
    }
    check_call(call, client.node().is_full(&client.bucket))
}

/// Whether [`check_room`] accepts every call.
pub fn has_room(client: &Client) -> bool {
    let node = client.node();
    check_replicas(client).is_ok() && !node.ring.load().buckets.any_has_importer() && !node.is_full(&client.bucket)
}

#[cold]
fn check_importer(call: &Call, client: &Client) -> CommandResult<()> {
    let may_write_elsewhere = match call.command.name {
        "copy" => call.words[3..].iter().any(|option| option.eq_ignore_ascii_case(b"db")),
        _ => call.command.has(Flag::WritesOtherDatabases),
    };
    if may_write_elsewhere || client.node().ring.load().buckets.settings(&client.bucket).importer.is_some() {
        return Err(CommandError::Coded(
            "READONLY `kv-cli import --follow` has not finished; nothing was written. Stop the writers of its source, \
             then send it SIGINT"
                .into(),
        ));
    }
    Ok(())
}

/// Checks the commands of one script. Only its first write can be refused, so that it does not stop halfway.
pub struct ScriptCheck {
    may_refuse: bool,
}

impl ScriptCheck {
    /// A script with a shebang is refused or allowed as a whole.
    pub fn new(source: &[u8], is_full: bool) -> CommandResult<ScriptCheck> {
        match is_full.then(|| kv_lua::flags(source).unwrap_or_default()).filter(|flags| flags.has_shebang) {
            Some(flags) if flags.allow_oom || flags.no_writes => Ok(ScriptCheck { may_refuse: false }),
            Some(_) => Err(CommandError::BucketFull),
            None => Ok(ScriptCheck { may_refuse: is_full }),
        }
    }

    pub fn check(&mut self, call: &Call) -> CommandResult<()> {
        check_call(call, self.may_refuse)?;
        self.may_refuse &= !writes(call);
        Ok(())
    }
}

/// For the native and HTTP APIs. A restore is exempt, because the backup of a full bucket exceeds its limit.
///
/// # Errors
/// If the operation adds data to an ordinary bucket that is full.
#[inline]
pub fn check_operation(node: &NodeHandle, operation: &Operation) -> Result<(), Failure> {
    let bucket = &operation.key().bucket;
    if node.is_full(bucket) && operation_adds_data(operation) { Err(bucket_full(bucket)) } else { Ok(()) }
}

fn operation_adds_data(operation: &Operation) -> bool {
    match operation {
        Operation::Get { .. } | Operation::Delete { .. } | Operation::Merge { .. } => false,
        Operation::Put { .. } => true,
        Operation::Edit { edit, .. } => match &edit.change {
            Change::Delete | Change::Expire { .. } => false,
            Change::Put { .. } | Change::Append { .. } | Change::Add { .. } => true,
            Change::Run { program } => Program::decode(program).is_ok_and(|program| program_adds_data(&program)),
        },
    }
}

fn program_adds_data(program: &Program) -> bool {
    let command_adds = |words: &Vec<Bytes>| words.first().is_some_and(|name| adds_data(name));
    match program {
        Program::Commands(commands) => commands.iter().any(command_adds),
        Program::Steps { steps, .. } | Program::Mergeable { steps, .. } => steps.iter().any(|step| match step {
            WireStep::Command(words) => command_adds(words),
            WireStep::Script(call) | WireStep::ScriptWithInputs(call, _) => !call.script.is_read_only,
        }),
    }
}
