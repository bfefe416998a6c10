//! Runs the [steps](crate::store::group) of a transactional bucket on its leader.

use std::cell::RefCell;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, ready};
use kv_core::access::{Need, Right};
use kv_core::collection::Kind;
use kv_core::database::database_number;
use kv_core::{allowance, containment, msgpack};
use kv_lua::{self as lua, Budget, Invocation, ReplyUse};
use kv_resp::{Protocol, Reply};
use kv_transactions::state::strings::{self, Strings};
use kv_transactions::state::{Abort, EventFilter, Interest, Progress, RedisSteps, Transaction, WatchToken};
use kv_wire::peer::TopicKind;

use super::forwarded::Forwarded;
use super::plain;
use crate::commands::atomic::Database;
use crate::commands::multi::Keyspace;
use crate::commands::pubsub::check_size;
use crate::commands::{flush, search, transfer};
use crate::error::{CommandError, CommandResult, aborted};
use crate::execution::authorization::check_grants;
use crate::execution::blocked::{awaits_new_stream, kind, narrow};
use crate::execution::full_bucket::{ScriptCheck, check_call};
use crate::execution::join::Joiner;
use crate::execution::script_inputs::{ServerCommands, is_server_command};
use crate::execution::scripts::{NOT_IN_SCRIPTS, READ_ONLY_SCRIPT, resolve_in_script, split_keys};
use crate::execution::slots::{ALL_SLOTS, cross_slot};
use crate::execution::step::{Decomposed, KeyCall, check_pairs, decompose};
use crate::semantics::Entry;
use crate::store::denials::{self, Denials};
use crate::store::group::{RECEIVERS, StepKind, parse_command_step, parse_step};
use crate::store::program::malformed;
use crate::store::script_inputs::{Missing, ScriptInputs, Source, Subscriptions};
use crate::table::{Access, Call, Command, Flag, Handler, Join};

/// A transactional bucket limits the pages that one single-key command reads.
const LOOKUPS_PER_COMMAND: usize = 4096;

/// See [`kv_transactions::state::Execute`]. The context holds the user's grants, unless it is unrestricted.
///
/// # Errors
/// If the transaction must be rolled back.
fn execute(context: &Bytes, step: Bytes, transaction: &mut Transaction, out: &mut BytesMut) -> Result<Progress, Abort> {
    if context.is_empty() && plain::execute(&step, transaction, out)? {
        return Ok(Progress::Done);
    }
    let (grants, denials) = denials::decode_context(context);
    let settings = transaction.settings.clone();
    let database = Database { settings, transaction, grants, denials, abort: None, protocol: None };
    let start = out.len();
    let mut step_run = StepRun { database, budget: None, subscriptions: None, scripts: 0 };
    let mut progress = Progress::Done;
    match parse_step(step) {
        Some((kind @ (StepKind::Command | StepKind::Script), protocol, strings)) => {
            let reply = Forwarded::decode(kind, strings).and_then(|one| step_run.alone(one, protocol, &mut progress));
            let reply = if step_run.database.abort.is_some() { step_run.check_slots().and(reply) } else { reply };
            reply.unwrap_or_else(Reply::from).encode(protocol, out);
        }
        Some((StepKind::Watch, _, names)) => {
            step_run.database.transaction.restrict_to_one_slot();
            let tokens: Vec<_> =
                names.map(|name| step_run.database.transaction.watch(&name)).collect::<Result<_, _>>()?;
            rmp_serde::encode::write(&mut out.writer(), &tokens).expect("encoding to memory succeeds");
        }
        Some((StepKind::Exec, protocol, parts)) => {
            step_run.database.transaction.restrict_to_one_slot();
            let result = step_run.exec(parts, out);
            if let Err(reply) = step_run.check_slots().map_err(Reply::from).and(result) {
                out.truncate(start);
                strings::put_with(out, |out| reply.encode(protocol, out));
            }
        }
        Some((StepKind::EventFilter, _, mut new)) => {
            let filter = step_run.database.transaction.event_filter();
            *filter = new.next().and_then(|text| EventFilter::parse(&text)).unwrap_or(*filter);
            out.put_slice(filter.to_string().as_bytes());
        }
        Some((StepKind::Search, protocol, words)) => {
            containment::set_activity("a search");
            // All shards decide alike, and the first one is always asked.
            if step_run.database.settings.shard.index > 0 {
                step_run.database.denials = Denials::default();
            }
            let reply = search::run_part(&Vec::from_iter(words), &mut step_run.database);
            reply.unwrap_or_else(Reply::from).encode(protocol, out);
        }
        Some((StepKind::Transfer, protocol, mut strings)) => {
            containment::set_activity("move");
            let reply = transfer::run_step(&strings.next().unwrap_or_default(), &mut step_run.database);
            reply.unwrap_or_else(Reply::from).encode(protocol, out);
        }
        Some((StepKind::Flush, protocol, mut strings)) => {
            containment::set_activity("flushdb");
            let reply = flush::run_step(&strings.next().unwrap_or_default(), &mut step_run.database);
            reply.unwrap_or_else(Reply::from).encode(protocol, out);
        }
        None => Reply::from(CommandError::from(malformed("unknown step"))).encode(Protocol::Resp2, out),
    }
    step_run.database.denials.attach(out, start);
    step_run.database.abort.map_or(Ok(progress), Err)
}

fn declared_keys(step: Bytes) -> Vec<Bytes> {
    match parse_step(step) {
        Some((kind @ (StepKind::Command | StepKind::Script), _, strings)) => {
            Forwarded::decode(kind, strings).map_or(vec![], |one| one.call.declared_keys().cloned().collect())
        }
        Some((StepKind::Watch, _, names)) => names.collect(),
        Some((StepKind::Exec, _, parts)) => {
            let is_command = |part: &Bytes| part.first() != Some(&(StepKind::Exec as u8));
            parts.skip(1).filter(is_command).flat_map(declared_keys).collect()
        }
        Some((StepKind::EventFilter | StepKind::Search | StepKind::Transfer | StepKind::Flush, ..)) | None => vec![],
    }
}

/// The first argument of a command is usually a key.
fn likely_key(step: &[u8]) -> Option<&[u8]> {
    strings::slices(parse_command_step(step)?.1).nth(1)
}

/// What the leader of a transactional bucket needs to run Redis commands.
pub const STEPS: RedisSteps = RedisSteps { execute, declared_keys, likely_key };

struct StepRun<'a> {
    database: Database<'a>,
    /// The scripts of a transaction share it.
    budget: Option<Budget>,
    /// They also share these, which come with the first.
    subscriptions: Option<Subscriptions>,
    /// The number of scripts that have begun.
    scripts: usize,
}

impl StepRun<'_> {
    /// Rolls back a step that has left its hash slot, and returns its reply.
    fn check_slots(&mut self) -> CommandResult<()> {
        let error = match &self.database.abort {
            Some(Abort::CrossSlot(names)) => cross_slot(&names[0], &names[1]),
            Some(Abort::AllSlots) => CommandError::Coded(ALL_SLOTS.into()),
            _ => return Ok(()),
        };
        self.database.abort = None;
        self.database.transaction.roll_back();
        Err(error)
    }

    /// Only a command outside of a transaction or script can block.
    fn alone(&mut self, forwarded: Forwarded, protocol: Protocol, progress: &mut Progress) -> CommandResult {
        let call = &forwarded.call;
        // The client's node divides these among the shards.
        if !matches!(call.command.handler, Handler::Key(_) | Handler::PerKey(..)) && !call.command.uses_all_keys() {
            self.database.transaction.restrict_to_one_slot();
        }
        check_call(call, self.database.transaction.is_full() && self.database.transaction.ready_key.is_none())?;
        let Some((keys, _)) = call.blocking()? else { return self.command(forwarded, protocol) };
        let call = forwarded.call;
        let (kind, ready_key) = (kind(&call), self.database.transaction.ready_key.clone());
        // A pop prefers its first keys, which the same transaction may have filled. A stream read has no such order,
        // and must keep waiting if another of its keys has changed its type.
        let ready_stream = ready_key.as_ref().filter(|_| kind == Kind::Stream);
        let call = ready_stream.map(|key| narrow(&call, key, keys.len())).unwrap_or(call);
        let mut reply = run(&mut self.database, call.clone()).unwrap_or_else(Reply::from);
        if ready_key.is_some() && awaits_new_stream(&call, &reply) {
            reply = Reply::NullArray;
        }
        match reply {
            Reply::Null | Reply::NullArray => {
                *progress = Progress::Blocked(interests(&call, keys), kind);
                Ok(Reply::NullArray)
            }
            reply => Ok(reply),
        }
    }

    /// An error is the reply of an `EXEC` that had no effect.
    fn exec(&mut self, mut parts: Strings, out: &mut BytesMut) -> Result<(), Reply> {
        let watched =
            msgpack::decode(&parts.next().unwrap_or_default()).map_err(|error| CommandError::from(malformed(error)));
        let watched: Vec<(Bytes, WatchToken)> = watched?;
        if self.database.transaction.is_full() {
            let steps = parts.clone().filter_map(parse_step);
            let mut calls = steps.filter_map(|(kind, _, strings)| Forwarded::decode(kind, strings).ok());
            calls.try_for_each(|one| check_in_full_bucket(&one)).map_err(|error| aborted(&error))?;
        }
        if !self.database.access(|transaction| transaction.are_unchanged(&watched))? {
            return Err(Reply::NullArray);
        }
        let limit = out.len() + self.database.settings.bytes_max;
        strings::put(out, b"");
        for (kind, protocol, strings) in parts.filter_map(parse_step) {
            let reply = Forwarded::decode(kind, strings).and_then(|one| match one.call.command.flags {
                [Flag::Publishes(kind)] => {
                    let position = publish(&mut self.database, *kind, &one.call.words)? as u64;
                    Ok(Reply::Encoded([&[RECEIVERS][..], &position.to_be_bytes()].concat().into()))
                }
                _ => self.command(one, protocol),
            });
            if let (Ok(Reply::Error(reason)), true) = (&reply, self.budget.as_ref().is_some_and(Budget::is_exceeded)) {
                return Err(aborted(&CommandError::Coded(reason.clone())).into());
            }
            strings::put_with(out, |out| reply.unwrap_or_else(Reply::from).encode(protocol, out));
            self.database.access(|_| if out.len() > limit { Err(Abort::TooLarge) } else { Ok(()) })?;
        }
        Ok(())
    }

    fn command(&mut self, Forwarded { call, inputs, .. }: Forwarded, protocol: Protocol) -> CommandResult {
        containment::set_activity(call.command.name);
        self.database.protocol = Some(protocol);
        match call.command.handler {
            Handler::Scripting(_) => self.script(&call, inputs.as_deref(), protocol),
            _ => run(&mut self.database, call),
        }
    }

    /// As in Redis, a script that raises an error keeps its earlier writes. One that exceeds a limit has no effect.
    fn script(&mut self, call: &Call, inputs: Option<&ScriptInputs>, protocol: Protocol) -> CommandResult {
        let StepRun { database, budget, subscriptions, scripts } = self;
        let mut arguments = call.arguments();
        database.protocol = None;
        let position = std::mem::replace(scripts, *scripts + 1);
        if position == 0 {
            *subscriptions = inputs.and_then(|inputs| inputs.subscriptions.clone());
        }
        let incomplete = |missing: Missing| Abort::Incomplete(missing.encode(position));
        let (first, (keys, arguments)) = (arguments.bytes()?, split_keys(&mut arguments)?);
        database.access(|transaction| keys.iter().try_for_each(|name| transaction.use_slot_of(name)))?;
        let source = database.access(|_| Source::find(first, inputs).map_err(incomplete))?;
        let seed = database.transaction.random();
        let invocation = Invocation { source: &source.text, shebang: source.shebang, keys, arguments, protocol, seed };
        let mut room = ScriptCheck::new(source.head(), database.transaction.is_full())?;
        let mut server = ServerCommands::new(inputs, subscriptions.as_ref());
        let time_max = database.settings.current_script_time_max();
        let budget = budget
            .get_or_insert_with(|| if allowance::is_limited() { Budget::brief() } else { Budget::timed(time_max) });
        let (is_read_only, steps) = (call.command.access == Access::Read, budget.steps());
        let mut redis_call = |words: &[Bytes], reply_use| {
            call_from_script(database, words, reply_use, is_read_only, &mut room, &mut server)
                .unwrap_or_else(Reply::from)
        };
        let (Ok(reply) | Err(reply)) = lua::execute(invocation, budget, &mut redis_call);
        if let Err(missing) = server.finish() {
            // Any other reason to abort may be the result of a placeholder.
            database.abort = Some(incomplete(missing));
        }
        // On an event loop this aborts a script that needs more than the brief budget, and it runs again elsewhere.
        let cost = if budget.is_exceeded() { usize::MAX } else { (steps - budget.steps()) / 4 };
        database.access(|_| Ok(allowance::spend(cost)?))?;
        if budget.is_exceeded() {
            database.transaction.roll_back();
        }
        Ok(reply)
    }
}

fn check_in_full_bucket(Forwarded { call, inputs, .. }: &Forwarded) -> CommandResult<()> {
    match inputs.as_deref().map(|inputs| Source::find(&call.words[1], Some(inputs))) {
        Some(Ok(source)) => ScriptCheck::new(source.head(), true).map(drop),
        _ => check_call(call, true),
    }
}

/// The readers of a stream share a queue if they have the same group, or wait for the same ID without one.
fn interests(call: &Call, keys: Vec<Bytes>) -> Vec<Interest> {
    let Some(read) = call.stream_read() else {
        return keys.into_iter().map(|key| Interest { key, queue: Bytes::new() }).collect();
    };
    let queue = |id: &[u8]| [id, read.group.map_or(&[][..], |(group, _)| group)].concat().into();
    read.keys.iter().zip(read.ids).map(|(key, id)| Interest { key: key.clone(), queue: queue(id) }).collect()
}

fn call_from_script(
    database: &mut Database,
    words: &[Bytes],
    reply_use: ReplyUse,
    is_read_only: bool,
    room: &mut ScriptCheck,
    server: &mut ServerCommands,
) -> CommandResult {
    if reply_use == ReplyUse::PermissionOnly {
        let is_allowed = server.allowed_call(words)?.is_some_and(|call| is_granted(database, &call));
        return Ok(Reply::Integer(is_allowed.into()));
    }
    let call = resolve_in_script(words, is_read_only, server)?;
    containment::set_activity(call.command.name);
    if let [Flag::Publishes(kind)] = call.command.flags {
        if is_read_only {
            return Err(CommandError::other(READ_ONLY_SCRIPT));
        }
        publish(database, *kind, words)?;
        // Job queues publish in every script, and a count may cost a second run.
        if reply_use == ReplyUse::Discarded {
            return Ok(Reply::Null);
        }
        return match database.transaction.count_receivers(*kind, &words[1]) {
            Some(count) => Ok(Reply::count(count as usize)),
            None => server.count_receivers(*kind, &words[1]),
        };
    }
    if is_server_command(&call) {
        return server.reply(call);
    }
    if call.command.has(Flag::SelectsDatabase) {
        let number = u32::try_from(call.arguments().integer()?).unwrap_or(u32::MAX);
        if database_number(&database.settings.bucket) != Some(number) {
            return Err(CommandError::other("a script cannot select another database; use SELECT before the script"));
        }
        return Ok(Reply::OK);
    }
    if database.grants.is_some() {
        let setting = database.transaction.setting(&database.settings.limits);
        check_grants(&call, &database.settings.bucket, || setting, |need| database.require(need))?;
    }
    room.check(&call)?;
    run(database, call)
}

fn is_granted(database: &Database, call: &Call) -> bool {
    let setting = database.transaction.setting(&database.settings.limits);
    check_grants(call, &database.settings.bucket, || setting, |need| database.could(need).ok_or(())).is_ok()
}

fn publish(database: &mut Database, kind: TopicKind, words: &[Bytes]) -> CommandResult<usize> {
    database.require(Need::channel(Right::Write, &words[1]))?;
    check_size(&words[1], &words[2], &database.settings.limits)?;
    database.access(|transaction| transaction.publish((kind, words[1].clone(), words[2].clone())))
}

fn run(database: &mut Database, call: Call) -> CommandResult {
    if database.transaction.is_tracking() && call.command.access == Access::Read {
        database.access(|transaction| transaction.track(call.keys()))?;
    }
    let result = run_unchecked(database, call);
    if let Err(CommandError::Page(error)) = &result {
        database.abort.get_or_insert(error.clone().into());
    }
    result
}

fn run_unchecked(database: &mut Database, call: Call) -> CommandResult {
    if let Handler::PerKey(_, join) = call.command.handler {
        database.transaction.warm_up(call.keys().map(|name| &name[..]));
        // No part may fail after another has written.
        call.keys().try_for_each(|name| database.check_name(name))?;
        let mut values = call.words.iter().step_by(2).skip(1).filter(|_| join == Join::Any);
        values.try_for_each(|value| database.settings.limits.check_value(value, None))?;
    }
    let whole = call.command;
    if matches!(whole.handler, Handler::Multi(_) | Handler::Task(_)) {
        // Such a command may end before it has loaded all its keys.
        database.access(|transaction| call.keys().try_for_each(|name| transaction.use_slot_of(name)))?;
    }
    if let Some(function) = whole.atomic {
        check_pairs(&call)?;
        return function(&mut call.arguments(), database);
    }
    if let Handler::Multi(function) = whole.handler {
        let keyspace = WholeBucket(RefCell::new(database), whole);
        return function(call.arguments(), &keyspace).now_or_never().expect("this keyspace never waits");
    }
    match decompose(call)? {
        Decomposed::One(name, call) => apply(database, &name, &call, whole),
        Decomposed::Many(split) => {
            let (join, mut joiner, mut bytes) = (split.join, Joiner::new(split.join, split.len()), 0);
            for (part, (name, call)) in split.enumerate() {
                let reply = apply(database, &name, &call, whole).unwrap_or_else(Reply::from);
                bytes += if let Reply::Bulk(value) = &reply { value.len() } else { 0 };
                if bytes > database.settings.bytes_max {
                    return Err(CommandError::ReplyTooLarge);
                }
                // A user who may only delete must not learn whether the key existed.
                let is_hidden =
                    join == Join::Sum && !database.could(Need::Key(Right::Read, &database.settings.bucket, &name));
                joiner.add(part, if is_hidden { Reply::Integer(1) } else { reply });
            }
            Ok(joiner.finish())
        }
        Decomposed::Other(call) => match call.command.handler {
            Handler::Stateless(function) => function(&mut call.arguments(), database.transaction.clock_ms()),
            _ => Err(CommandError::other(NOT_IN_SCRIPTS)),
        },
    }
}

/// Runs a single-key command that is part of `whole`, and publishes its keyspace notifications.
fn apply(database: &mut Database, name: &Bytes, call: &KeyCall, whole: &Command) -> CommandResult {
    if database.transaction.event_filter().is_empty() {
        return database.with_entry(name, whole.key_use(), |entry| call.apply(entry));
    }
    let mut events = vec![];
    let reply = database.with_entry(name, whole.key_use(), |entry| {
        let (old_type, reply) = (entry.peek()?.map(|record| record.value.type_name()), call.apply(entry)?);
        events = entry.notifications(call.command.event, whole.event, old_type);
        events.extend((old_type.is_none() && whole.access == Access::Read).then(|| (b'm', "keymiss".into())));
        Ok(reply)
    })?;
    events.iter().try_for_each(|(class, event)| database.notify(*class, event, name)).map(|()| reply)
}

struct WholeBucket<'a, 't>(RefCell<&'a mut Database<'t>>, &'static Command);

impl Keyspace for WholeBucket<'_, '_> {
    fn run(&self, name: &Bytes, command: &'static str, arguments: Vec<Bytes>) -> LocalBoxFuture<'_, CommandResult> {
        let call = KeyCall::named(command.as_bytes(), arguments).map_err(CommandError::from);
        ready(call.and_then(|call| apply(&mut self.0.borrow_mut(), name, &call, self.1))).boxed_local()
    }

    fn inspect(&self, name: &Bytes, inspect: &mut dyn FnMut(&mut Entry) -> CommandResult) -> CommandResult {
        self.0.borrow_mut().with_entry(name, self.1.key_use(), inspect)
    }

    fn recall(&self, inputs: &[u8]) -> Option<Bytes> {
        self.0.borrow_mut().transaction.memo.get(inputs)
    }

    fn remember(&self, inputs: &[u8], result: &[u8]) {
        self.0.borrow_mut().transaction.memo.insert(inputs, result);
    }

    fn has_all_keys(&self) -> bool {
        true
    }

    fn lookups_per_command(&self) -> usize {
        LOOKUPS_PER_COMMAND
    }

    fn result_bytes_max(&self) -> usize {
        self.0.borrow().settings.current_bytes_max()
    }

    fn now_ms(&self) -> u64 {
        self.0.borrow().transaction.now_ms()
    }
}
