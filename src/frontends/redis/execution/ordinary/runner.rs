//! Runs the steps of one key atomically, with the cheapest request that can carry them.
//!
//! | steps | request |
//! |---|---|
//! | only read | a `Get`; the steps then run here, or on a replica that has the collection's pages |
//! | plain writes, and reads that follow one | the steps run here; then a `Put` of the result |
//! | a single `DEL` or `INCR` | the store's own operation |
//! | anything else | a program |

use bytes::Bytes;
use kv_core::access::{Need, Right};
use kv_core::collection::PageError;
use kv_core::containment::contain;
use kv_core::key::Key;
use kv_core::request::{Change, Condition, Failure, KeyState};
use kv_resp::Reply;

use super::interpreter::evaluate;
use crate::error::{CommandError, CommandResult};
use crate::execution::script_inputs::with_inputs;
use crate::execution::step::KeyStep;
use crate::semantics::{Entry, Primitive, Record, Value};
use crate::store::program::{Program, ProgramMode};
use crate::store::{Client, Snapshot, only_reply, unexpected_answer};
use crate::table::Access;

/// Steps on a string that touch at most this many bytes, and have at most this many arguments each, are not metered.
const LIGHT_WORK_BYTES: usize = 256 << 10;
const LIGHT_ARGUMENTS_MAX: usize = 64;

/// Returns a reply for each step that ran.
pub async fn run(
    client: &Client,
    key: &Key,
    steps: impl Iterator<Item = &KeyStep> + Clone,
    mode: ProgramMode,
) -> Result<Vec<Reply>, Failure> {
    if steps.clone().all(KeyStep::is_read_only) {
        let snapshot = client.get_values(key).await?;
        let work_bytes = snapshot.values.first().map_or(0, |value| value.bytes.len()) * steps.clone().count();
        if snapshot.is_collection() || work_bytes > LIGHT_WORK_BYTES || !steps.clone().all(is_light) {
            return Box::pin(read_with_inputs(client, key, snapshot, &Vec::from_iter(steps), mode)).await;
        }
        let values = snapshot.values;
        let setting = client.setting(values.len());
        let read =
            || evaluate(steps, &mut Entry::from_values(&key.name, values, setting), mode, client.reply_bytes_max());
        return contain("a command", read)?;
    }
    match contain("a command", || choose_write(client, key, steps.clone()))? {
        Write::Nothing(replies) => Ok(replies),
        Write::Put { value, expires_ms, replies } => client.put(key, &value, None, expires_ms).await.map(|()| replies),
        Write::Delete(replies) => client.delete(key).await.map(|_| replies),
        Write::Primitive(Primitive::Delete) => Ok(vec![Reply::Integer(client.delete(key).await?.into())]),
        Write::Primitive(Primitive::Add(number)) => {
            Ok(vec![Reply::Integer(client.edit(key, &Condition::Always, &Change::Add { number }).await?.number)])
        }
        Write::Program => {
            let steps: Vec<_> = steps.collect();
            // Boxed to keep the future of the common requests small.
            Box::pin(run_program(client, key, &steps, mode, &Condition::Always)).await?.ok_or_else(unexpected_answer)
        }
    }
}

fn is_light(step: &KeyStep) -> bool {
    let has_few_arguments = matches!(step, KeyStep::Command(call) if call.arguments.len() <= LIGHT_ARGUMENTS_MAX);
    has_few_arguments && step.weight() <= LIGHT_WORK_BYTES
}

async fn read_with_inputs(
    client: &Client,
    key: &Key,
    snapshot: Snapshot,
    steps: &[&KeyStep],
    mode: ProgramMode,
) -> Result<Vec<Reply>, Failure> {
    let read = async |steps: &[&KeyStep]| read_metered(client, key, &snapshot, steps, mode).await.map(Some);
    with_inputs(client, steps, read).await.map(Option::unwrap_or_default)
}

/// Runs a script that has no key on this node.
pub async fn run_without_key(client: &Client, script: &KeyStep) -> CommandResult {
    let run = |client: &Client, steps: &[&KeyStep]| {
        let mut entry = Entry::unloaded(b"", client.setting(0));
        contain("a script", || evaluate(steps.iter().copied(), &mut entry, ProgramMode::Atomic, usize::MAX))?.map(Some)
    };
    let attempt = async |steps: &[&KeyStep]| match client.workers().try_inline(|| run(client, steps)) {
        Some(result) => result,
        None => {
            let (owned, steps) = (client.clone(), to_owned(steps));
            client.workers().run(move || run(&owned, &Vec::from_iter(&steps))).await
        }
    };
    only_reply(with_inputs(client, &[script], attempt).await?.unwrap_or_default())
}

/// Tries this node's pages first. Steps that need only the root of a collection succeed on any node.
async fn read_metered(
    client: &Client,
    key: &Key,
    snapshot: &Snapshot,
    steps: &[&KeyStep],
    mode: ProgramMode,
) -> Result<Vec<Reply>, Failure> {
    let (state, siblings) = (client.local_state(key, snapshot), snapshot.values.len());
    let read = move |client: &Client, key: &Key, state: &KeyState, steps: &[&KeyStep]| {
        let mut entry = match Entry::from_state(&key.name, state, client.setting(siblings)) {
            Ok(entry) => entry,
            // The replicas may have concurrent versions, which one of them must join.
            Err(failure) => return PageError::of(&failure).map_or(Ok(Err(failure)), Err),
        };
        let result = evaluate(steps.iter().copied(), &mut entry, mode, client.reply_bytes_max());
        entry.page_error().cloned().map_or(Ok(result), Err)
    };
    let read = move |client: &Client, key: &Key, state: &KeyState, steps: &[&KeyStep]| {
        contain("a command", || read(client, key, state, steps)).unwrap_or_else(|panic| Ok(Err(panic.into())))
    };
    let result = match client.workers().try_inline(|| read(client, key, &state, steps)) {
        Some(result) => result,
        None => {
            let (owned, key, steps) = (client.clone(), key.clone(), to_owned(steps));
            let budget = client.channel.budget();
            client.workers().run(move || budget.run(|| read(&owned, &key, &state, &Vec::from_iter(&steps)))).await?
        }
    };
    match result {
        Ok(result) => result,
        Err(error) => {
            if error == PageError::Corrupt {
                client.node().verify_collection(key);
            }
            client.query(key, snapshot.clone(), to_program(key, steps, mode)).await
        }
    }
}

fn to_owned(steps: &[&KeyStep]) -> Vec<KeyStep> {
    steps.iter().copied().cloned().collect()
}

/// The variants with replies are valid whatever the key holds.
enum Write {
    Nothing(Vec<Reply>),
    Put { value: Bytes, expires_ms: Option<u64>, replies: Vec<Reply> },
    Delete(Vec<Reply>),
    Primitive(Primitive),
    Program,
}

/// Tries the steps on an entry that is not loaded, to find out whether they depend on the stored value.
fn choose_write<'a>(client: &Client, key: &Key, steps: impl Iterator<Item = &'a KeyStep> + Clone) -> Write {
    let (count, may_read) = (steps.clone().count(), client.caller.could(Need::key(Right::Read, key)));
    let setting = client.setting(0);
    let mut entry = if may_read { Entry::unloaded(&key.name, setting) } else { Entry::hidden(&key.name, setting) };
    let mut replies = Vec::with_capacity(count);
    for step in steps {
        let KeyStep::Command(call) = step else { return Write::Program };
        if !is_light(step) && step.access() == Access::Update {
            return Write::Program;
        }
        // An update needs a majority even after a `SET`. As part of a `Put` it could succeed on a sloppy quorum.
        if count > 1 && may_read && step.access() == Access::Update {
            return Write::Program;
        }
        match call.apply(&mut entry) {
            Err(CommandError::NotLoaded) => {
                return entry.requested_primitive().filter(|_| count == 1).map_or(Write::Program, Write::Primitive);
            }
            _ if entry.work_bytes() > LIGHT_WORK_BYTES => return Write::Program,
            result => replies.push(result.unwrap_or_else(Reply::from)),
        }
    }
    match entry.peek() {
        _ if !entry.is_modified() => Write::Nothing(replies),
        Ok(Some(Record { value: Value::String(value), expires_ms, .. })) => {
            Write::Put { value: value.clone(), expires_ms: *expires_ms, replies }
        }
        Ok(Some(_)) => Write::Program,
        // Deleting an absent key writes nothing, so `WATCH` would miss that the steps created it in between.
        _ if count > 1 && may_read => Write::Program,
        _ => Write::Delete(replies),
    }
}

/// Runs the steps on the key's primary. Returns `None` if `condition` does not hold.
pub async fn run_program(
    client: &Client,
    key: &Key,
    steps: &[&KeyStep],
    mode: ProgramMode,
    condition: &Condition,
) -> Result<Option<Vec<Reply>>, Failure> {
    with_inputs(client, steps, async |steps: &[&KeyStep]| send_program(client, key, steps, mode, condition).await).await
}

async fn send_program(
    client: &Client,
    key: &Key,
    steps: &[&KeyStep],
    mode: ProgramMode,
    condition: &Condition,
) -> Result<Option<Vec<Reply>>, Failure> {
    let program = to_program(key, steps, mode);
    let merges = client.merges(key) && *condition == Condition::Always && steps.iter().all(|step| step.is_mergeable());
    client.run(key, condition, if merges { program.into_mergeable() } else { program }).await
}

fn to_program(key: &Key, steps: &[&KeyStep], mode: ProgramMode) -> Program {
    Program::Steps { key: key.name.clone(), mode, steps: steps.iter().map(|step| step.to_wire()).collect() }
}
