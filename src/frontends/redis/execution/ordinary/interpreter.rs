//! Evaluates steps on an entry. Evaluation never yields, so its work and its replies are bounded. On an event loop it
//! also ends when it has spent its [`allowance`], and on a worker at the time limit of its command.

use bytes::Bytes;
use kv_core::allowance::{self, BYTES_PER_WORK_UNIT};
use kv_core::containment::{self, contain};
use kv_core::msgpack;
use kv_core::request::{Failure, KeyState, Setting, time_limit};
use kv_resp::Reply;

use super::key_script::Scripts;
use crate::execution::step::KeyStep;
use crate::semantics::Entry;
use crate::store::program::{Program, ProgramMode, WireStep};

/// Bytes that an atomic program may scan or copy: some tens of milliseconds.
const WORK_BYTES_MAX: usize = 256 << 20;
/// A pipeline stops after this much work, or this many reply bytes from a primary, and continues in a new request.
const PREFIX_BYTES_MAX: usize = 4 << 20;
/// The work units of a step besides its arguments and pages.
const STEP_COST: usize = 64;

/// Runs a program on a key's primary and returns its encoded replies.
///
/// # Errors
/// If the program is malformed, exceeds a limit or panics. The caller then discards `state`.
pub fn interpret(program: &Bytes, state: &mut KeyState, setting: &Setting) -> Result<Bytes, Failure> {
    contain("a command", || run_program(program, state, setting))?
}

fn run_program(program: &Bytes, state: &mut KeyState, setting: &Setting) -> Result<Bytes, Failure> {
    spend(program.len())?;
    let (key, mode, steps) = match Program::decode(program)? {
        Program::Steps { key, mode, steps } | Program::Mergeable { key, mode, steps } => (key, mode, steps),
        Program::Commands(list) => {
            (Bytes::new(), ProgramMode::Atomic, list.into_iter().map(WireStep::Command).collect())
        }
    };
    let steps = steps.into_iter().map(KeyStep::from_wire).collect::<Result<Vec<_>, _>>()?;
    // The replies cross a peer link in one message.
    let reply_bytes_max = match mode {
        ProgramMode::Atomic => 2 * setting.limits.object_bytes_max as usize,
        ProgramMode::Prefix => PREFIX_BYTES_MAX,
    };
    let mut entry = Entry::from_state(&key, state, *setting)?;
    let replies = evaluate(steps.iter(), &mut entry, mode, reply_bytes_max)?;
    let encoded = msgpack::encode(&replies).into();
    if !matches!(replies[..], [Reply::Incomplete(_)]) {
        allowance::conclude(|| entry.commit(state)).map_err(|_| time_limit())??;
    }
    Ok(encoded)
}

fn spend(cost: usize) -> Result<(), Failure> {
    // After the end of an allowance, the caller discards the failure and runs the program again.
    allowance::spend(cost).map_err(|_| time_limit())
}

/// As in Redis, a step that replies an error does not stop the others. The caller discards `entry` after a failure or
/// [`Reply::Incomplete`], and must [`contain`] a panic.
pub fn evaluate<'a>(
    steps: impl Iterator<Item = &'a KeyStep>,
    entry: &mut Entry,
    mode: ProgramMode,
    reply_bytes_max: usize,
) -> Result<Vec<Reply>, Failure> {
    let work_bytes_max = if mode == ProgramMode::Atomic { WORK_BYTES_MAX } else { PREFIX_BYTES_MAX };
    let (mut replies, mut reply_bytes, mut scripts) = (Vec::with_capacity(1), 0, None);
    let mut spent_bytes = 0;
    for step in steps {
        spend(STEP_COST + (entry.work_bytes() - spent_bytes) / BYTES_PER_WORK_UNIT)?;
        spent_bytes = entry.work_bytes();
        let within_limits = check_limit("bytes of replies", reply_bytes, reply_bytes_max).and(check_limit(
            "bytes scanned or copied",
            entry.work_bytes(),
            work_bytes_max,
        ));
        match within_limits {
            Err(_) if mode == ProgramMode::Prefix => break,
            result => result?,
        }
        let reply = match step {
            KeyStep::Command(call) => call.apply(entry).unwrap_or_else(Reply::from),
            KeyStep::Script(call, inputs) => {
                containment::set_activity("a script");
                let scripts = scripts.get_or_insert_with(Scripts::new);
                let position = scripts.count;
                match scripts.run(call, inputs.as_deref(), entry) {
                    Err(_) | Ok(Err(_)) if let Err(failure) = spend(0) => return Err(failure),
                    Err(_) if mode == ProgramMode::Prefix && !replies.is_empty() => break,
                    Err(missing) => return Ok(vec![Reply::Incomplete(missing.encode(position))]),
                    // Earlier scripts may have used up the budget. The next request gives this one its own.
                    Ok(Err(_)) if mode == ProgramMode::Prefix && position > 0 && entry.page_error().is_none() => break,
                    Ok(Ok(reply) | Err(reply)) => reply,
                }
            }
        };
        entry.check_pages()?;
        reply_bytes += reply.weight();
        replies.push(reply);
    }
    Ok(replies)
}

pub fn check_limit(what: &str, used: usize, limit: usize) -> Result<(), Failure> {
    if used <= limit {
        return Ok(());
    }
    Err(Failure::Invalid(format!(
        "the transaction exceeds {limit} {what} for one key, which was not changed; split it"
    )))
}

#[cfg(test)]
mod tests {
    use kv_core::bucket::OnSiblings;
    use kv_core::collection::{Contents, Environment, PageError, PageResult, PageSource};
    use kv_core::id::NodeId;
    use kv_core::key::Key;
    use kv_core::limits::Limits;
    use kv_core::request::{Operation, Value};
    use kv_resp::Protocol;

    use super::*;
    use crate::arguments::split;
    use crate::store::program::{Script, ScriptCall, decode_replies};

    struct NoPages;

    impl PageSource for NoPages {
        fn page(&self, _: &Key, _: u64) -> PageResult<Option<Bytes>> {
            Ok(None)
        }
    }

    fn state_of(values: Vec<Value>) -> KeyState {
        let pages = std::sync::Arc::new(NoPages);
        let environment = Environment { node: NodeId(1), pages, bytes_max: 64 << 20, seed: 0, writer: None };
        KeyState::new(Key::bare("k"), values, None).with_environment(environment)
    }

    /// Runs commands with a small size limit. Returns the replies in RESP2, without their type and length lines.
    fn run_at(now_ms: u64, state: &mut KeyState, lines: &str) -> String {
        let limits = Limits { object_bytes_max: 4000, ..Limits::default() };
        let setting = Setting { limits: &limits, now_ms, on_siblings: OnSiblings::Error };
        let program = Program::Commands(lines.split(';').map(split).collect()).encode();
        let mut out = bytes::BytesMut::new();
        let replies = decode_replies(&interpret(&program, state, &setting).unwrap()).unwrap();
        Reply::Array(replies).encode(Protocol::Resp2, &mut out);
        let lines = str::from_utf8(&out).unwrap().lines().filter(|line| !line.starts_with(['*', '$']));
        lines.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_reserved_element_is_hidden_until_it_is_overdue() {
        let state = &mut state_of(vec![]);
        assert_eq!(
            run_at(0, state, "rpush a b; kv.lreserve 1 LEFT; kv.lreserve 2 LEFT; llen; type"),
            ":2 a b :0 +list"
        );
        assert_eq!(run_at(9000, state, "lpop; kv.settle 2 RENEW"), ":1");
        assert_eq!(run_at(10_000, state, "lrange 0 -1; lpop; kv.settle 1 CONFIRM"), "a a :0");
        assert_eq!(run_at(10_000, state, "kv.settle 2 CONFIRM; type"), ":1 +none");
    }

    #[test]
    fn a_write_past_the_size_limit_changes_nothing() {
        let (state, large) = (&mut state_of(vec![]), "x".repeat(3990));
        let replies = run_at(0, state, &format!("rpush {large}; rpush a bcdefghij; llen; lmove k k LEFT RIGHT"));
        assert!(replies.contains("limits.object_bytes_max") && replies.ends_with(&format!(":1 {large}")), "{replies}");
        assert!(run_at(0, state, "delex; sadd a; srandmember -1000000000000").contains("lower the count"));
    }

    #[test]
    fn a_command_whose_keys_are_the_same_is_one_step() {
        let lines = "zadd 1 a 2 b; zunionstore k 2 k k WEIGHTS 1 2; bzpopmax k 0; zrange 0 -1 WITHSCORES";
        assert_eq!(run_at(0, &mut state_of(vec![]), lines), ":2 :2 k b 6 a 3");
    }

    #[test]
    fn deleting_the_consumer_without_a_name_keeps_released_entries() {
        let state = &mut state_of(vec![]);
        assert_eq!(run_at(1000, state, "xadd 1 f v; xgroup|create g 0; xnack g FAIL IDS 1 1 FORCE"), "1-0 +OK :1");
        let setting = Setting { limits: &Limits::default(), now_ms: 1000, on_siblings: OnSiblings::Error };
        let program = Program::Commands(vec![vec!["xgroup|delconsumer".into(), "g".into(), Bytes::new()]]);
        let replies = interpret(&program.encode(), state, &setting).unwrap();
        assert_eq!(decode_replies(&replies), Ok(vec![Reply::Integer(0)]));
        assert_eq!(run_at(1000, state, "xack g 1"), ":1");
    }

    #[test]
    fn a_missing_page_fails_the_program_even_under_pcall() {
        let setting = Setting { limits: &Limits::default(), now_ms: 0, on_siblings: OnSiblings::Error };
        let contents = Contents::List(vec!["element".into(); 1000]).encode();
        let restore = Program::Commands(vec![vec!["kv.restore".into(), contents, "0".into(), "NX".into()]]);
        let mut state = state_of(vec![]);
        interpret(&restore.encode(), &mut state, &setting).unwrap();
        let Operation::Put { value: bytes, metadata, .. } = state.write(0) else { panic!("nothing was restored") };
        let mut state = state_of(vec![Value { bytes, metadata, written_ms: 0, expires_ms: None }]);
        let source = "redis.pcall('lpop', KEYS[1]) return redis.call('del', KEYS[1])".into();
        let script = Script { source, key: Some("k".into()), arguments: vec![], is_read_only: false };
        let steps =
            vec![WireStep::Script(ScriptCall { script, protocol: Protocol::Resp2, seed: 0, is_bucket_full: false })];
        let program = Program::Steps { key: "k".into(), mode: ProgramMode::Atomic, steps };
        let failure = interpret(&program.encode(), &mut state, &setting).unwrap_err();
        assert_eq!((PageError::of(&failure), state.is_changed()), (Some(PageError::Missing), false));
    }

    /// The replies, and whether an initially absent key was written.
    fn run_encoded(program: &[u8]) -> (Result<Vec<Reply>, Failure>, bool) {
        let mut state = KeyState::new(Key::bare("k"), vec![], None);
        let setting = Setting { limits: &Limits::default(), now_ms: 1000, on_siblings: OnSiblings::Error };
        let replies = interpret(&Bytes::copy_from_slice(program), &mut state, &setting);
        (replies.and_then(|replies| decode_replies(&replies)), state.is_changed())
    }

    fn run(mode: ProgramMode, lines: &str) -> (Result<Vec<Reply>, Failure>, bool) {
        let steps = lines.split(';').map(|line| WireStep::Command(split(line))).collect();
        run_encoded(&rmp_serde::to_vec(&Program::Steps { key: "k".into(), mode, steps }).unwrap())
    }

    #[test]
    fn the_released_encoding_of_commands_runs() {
        assert_eq!(run_encoded(b"\x81\xa8Commands\x91\x91\xc4\x04incr"), (Ok(vec![Reply::Integer(1)]), true));
    }

    #[test]
    fn a_program_of_a_newer_release_is_refused_whole() {
        let refusal = Failure::Invalid("malformed program: unknown command 'future'".into());
        assert_eq!(run(ProgramMode::Atomic, "incr; future"), (Err(refusal), false));
    }

    #[test]
    fn creating_and_deleting_a_key_is_a_write() {
        assert!(run(ProgramMode::Atomic, "set v; delex").1 && !run(ProgramMode::Atomic, "delex").1);
    }

    #[test]
    fn updates_of_a_large_value_do_not_copy_it() {
        let lines = "setrange 900000 x".to_string() + &";append y;setrange 5 z".repeat(1000);
        assert_eq!(run(ProgramMode::Prefix, &lines).0.unwrap().last(), Some(&Reply::Integer(901_001)));
    }

    #[test]
    fn a_limit_fails_a_transaction_and_shortens_a_pipeline() {
        for repeated in [";get", ";delex;setrange 1000000 x"] {
            let lines = "setrange 1000000 x".to_string() + &repeated.repeat(300);
            assert!(matches!(run(ProgramMode::Atomic, &lines), (Err(Failure::Invalid(_)), false)));
            assert!(
                matches!(run(ProgramMode::Prefix, &lines), (Ok(replies), true) if (1..20).contains(&replies.len()))
            );
        }
    }
}
