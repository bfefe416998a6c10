//! Postpones expiry times into a range that no application uses, without changing their order.

use bytes::Bytes;
use kv_core::collection::AnyContents;
use kv_rdb::{Value, payload};

use super::{Words, number};

/// The year 2109. A later time does not pass during a load, and stays as it is.
const HORIZON_MS: u64 = 1 << 42;
/// About 1,950 years. The TTL of a hash field must stay below 2^46.
const DELAY_MS: u64 = (1 << 46) - 2 * HORIZON_MS;
const PAYLOAD_BYTES_MAX: usize = 512 << 20;

pub fn postpone(at_ms: u64) -> u64 {
    if at_ms < HORIZON_MS { at_ms + DELAY_MS } else { at_ms }
}

/// `None` unless the time was postponed.
pub fn original(at_ms: u64) -> Option<u64> {
    at_ms.checked_sub(DELAY_MS).filter(|original| *original < HORIZON_MS)
}

pub fn postpone_fields(mut contents: AnyContents) -> AnyContents {
    if let AnyContents::ExpiringHash(fields) = &mut contents {
        for (_, _, at_ms) in fields {
            *at_ms = at_ms.map(postpone);
        }
    }
    contents
}

/// As in Redis, a relative time counts from the load. An invalid command stays as it is, and fails when it runs.
pub fn postpone_command(command: &mut Words, now_ms: u64) {
    let name = command[0].clone();
    match &name[..] {
        b"expire" | b"pexpire" | b"expireat" | b"pexpireat" => replace_time(command, &name, "pexpireat", now_ms),
        b"hexpire" | b"hpexpire" | b"hexpireat" | b"hpexpireat" => {
            replace_time(command, &name[1..], "hpexpireat", now_ms);
        }
        b"setex" | b"psetex" if command.len() == 4 => {
            let option = if name[0] == b'p' { "px" } else { "ex" };
            command[0] = "set".into();
            command.swap(2, 3);
            command.insert(3, option.into());
            replace_option(command, 3, now_ms);
        }
        b"set" => replace_option(command, 3, now_ms),
        b"getex" | b"hgetex" | b"hsetex" | b"increx" => replace_option(command, 2, now_ms),
        b"msetex" => {
            let pairs = command.get(1).and_then(|word| number::<u32>(word)).unwrap_or(0);
            replace_option(command, 2 + 2 * pairs as usize, now_ms);
        }
        b"restore" | b"restore-asking" if command.len() >= 4 => postpone_restore(command, now_ms),
        _ => {}
    }
}

fn postponed_word(time: &[u8], unit_ms: i64, origin_ms: u64) -> Option<Bytes> {
    let at_ms = number::<i64>(time)?.checked_mul(unit_ms)?.checked_add_unsigned(origin_ms)?;
    Some(postpone(at_ms.max(0).cast_unsigned()).to_string().into())
}

/// A command that postpones the times that the `EVAL` command has given to its declared keys.
pub fn postpone_after_script(eval: &Words) -> Option<Words> {
    let count = number::<usize>(eval.get(2)?).filter(|count| *count > 0)?;
    let keys = eval[3..].get(..count)?;
    let script = format!(
        "for _, key in ipairs(KEYS) do
            local at = redis.call('pexpiretime', key)
            if at > 0 and at < {HORIZON_MS} then redis.call('pexpireat', key, at + {DELAY_MS}) end
        end"
    );
    let mut command = vec!["eval".into(), script.into(), eval[2].clone()];
    command.extend_from_slice(keys);
    Some(command)
}

/// `form` is `EXPIRE` or one of its variants.
fn replace_time(command: &mut Words, form: &[u8], new_name: &'static str, now_ms: u64) {
    let unit_ms = if form.starts_with(b"p") { 1 } else { 1000 };
    let origin_ms = if form.ends_with(b"at") { 0 } else { now_ms };
    if let Some(time) = command.get(2).and_then(|time| postponed_word(time, unit_ms, origin_ms)) {
        command[0] = new_name.into();
        command[2] = time;
    }
}

fn replace_option(command: &mut Words, mut at: usize, now_ms: u64) {
    while at + 1 < command.len() {
        let (unit_ms, origin_ms) = match &command[at].to_ascii_lowercase()[..] {
            b"ex" => (1000, now_ms),
            b"px" => (1, now_ms),
            b"exat" => (1000, 0),
            b"pxat" => (1, 0),
            b"fields" => return,
            option => {
                // The value of a condition may look like an option.
                at += if option.starts_with(b"if") { 2 } else { 1 };
                continue;
            }
        };
        if let Some(time) = postponed_word(&command[at + 1], unit_ms, origin_ms) {
            command[at] = "pxat".into();
            command[at + 1] = time;
        }
        return;
    }
}

fn postpone_restore(command: &mut Words, now_ms: u64) {
    let is_absolute = command[4..].iter().any(|option| option.eq_ignore_ascii_case(b"absttl"));
    if command[2] != "0"
        && let Some(time) = postponed_word(&command[2], 1, if is_absolute { 0 } else { now_ms })
    {
        command[2] = time;
        command.push("absttl".into());
    }
    if let Ok(Value::Collection(hash @ AnyContents::ExpiringHash(_))) = payload::decode(&command[3], PAYLOAD_BYTES_MAX)
        && let Ok(payload) = payload::encode(&Value::Collection(postpone_fields(hash)))
    {
        command[3] = payload;
    }
}
