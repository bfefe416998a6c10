//! What Redis has no words for: siblings, contexts, quorums. `KV.GET KV.SET KV.DEL KV.RESOLVE KV.QUORUM`.
//!
//! A context is hexadecimal text, the same that `kv-cli` prints. Options that say how sure to be are `R`, `W`, `PR`, `PW` with a number
//! or `one`, `quorum`, `all`; `STRICT`; `SLOPPY`. What is left out is as `KV.QUORUM` said, or as the bucket says.

use bytes::Bytes;

use super::values::{found, lifetime, put, read, to_hex, written};
use super::{Command, Kind};
use crate::api::resp::arguments::Arguments;
use crate::api::resp::protocol::Reply;
use crate::api::resp::refusal::Refusal;
use crate::api::resp::session::Session;
use crate::api::resp::step::{Begun, Came, Step};
use crate::core::bucket::QuorumSize;
use crate::core::request::{Operation, Options, Request};

pub const COMMANDS: &[Command] = &[
    Command::own("kv.get", -2, Kind::Read, "key [R n] [PR n] [STRICT]", get)
        .keys([1, 1, 1])
        .note("a context, and every value of the key, newest first"),
    Command::own(
        "kv.set",
        -3,
        Kind::Write,
        "key value [CONTEXT context] [EX seconds | PX milliseconds] [W n] [PW n] [STRICT]",
        set,
    )
    .keys([1, 1, 1])
    .note("replaces what the context names; answers the new one, and how many values there are"),
    Command::own("kv.del", -2, Kind::Write, "key [CONTEXT context] [W n] [PW n] [STRICT]", del)
        .keys([1, 1, 1])
        .note("likewise"),
    Command::own("kv.resolve", -2, Kind::Write, "key [value]", resolve)
        .keys([1, 1, 1])
        .note("makes all values one: this one, or the newest"),
    Command::own("kv.quorum", -1, Kind::Admin, "[R n] [W n] [PR n] [PW n] [STRICT | SLOPPY]", quorum)
        .note("for what follows on the connection"),
];

/// `KV.GET key [options]`: the context, or nil if the key never had a value; and every sibling, newest first.
fn get(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let key = session.key(arguments.bytes()?);
    let asked = Asked::parse(arguments, session.options.clone(), session)?;
    let step = Step::ask(Request { operation: Operation::Get { key }, options: asked.options }, |came, _| {
        let found = found(came)?;
        let values = found.values.into_iter().map(|value| Reply::Bulk(value.bytes)).collect();
        let context = found.context.map_or(Reply::Null, |context| Reply::text(to_hex(&context)));
        Ok(Reply::Array(vec![context, Reply::Array(values)]).into())
    });
    // It shows what the store holds, not what an earlier command has just put there.
    Ok(step.alone())
}

/// `KV.SET key value [CONTEXT context] [EX seconds | PX milliseconds] [options]`: replaces what the context names, or without one
/// what a `SET` does. Answers the new context, and how many siblings there are now.
fn set(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let (key, value) = (session.key(arguments.bytes()?), arguments.bytes()?);
    let Asked { context, ttl_ms, options } = Asked::parse(arguments, session.options.clone(), session)?;
    Ok(Step::ask(put(key, value, context, ttl_ms, options), |came, _| told(came)))
}

/// `KV.DEL key [CONTEXT context] [options]`: deletes what the context names, or without one all that is there. Answers
/// as `KV.SET` does.
fn del(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let key = session.key(arguments.bytes()?);
    let Asked { context, options, .. } = Asked::parse(arguments, session.options.clone(), session)?;
    let operation = Operation::Delete { key, context };
    Ok(Step::ask(Request { operation, options }, |came, _| told(came)))
}

/// `KV.RESOLVE key [value]`: replaces all siblings by this value, or by the newest of them. Answers as `KV.SET` does; nil if there was none.
fn resolve(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let (key, value) =
        (session.key(arguments.bytes()?), if arguments.is_empty() { None } else { Some(arguments.bytes()?) });
    arguments.end()?;
    let options = session.options.clone();
    let step = Step::ask(read(key.clone(), session), move |came, session| {
        let found = found(came)?;
        let newest = found.values.into_iter().next();
        let ttl_ms = match &value {
            Some(_) => None,
            None => newest.as_ref().and_then(|newest| newest.expires_ms).map(|at| at.saturating_sub(session.wall_ms())),
        };
        match value.or(newest.map(|newest| newest.bytes)) {
            Some(value) => Ok(Step::ask(put(key, value, found.context, ttl_ms, options), |came, _| told(came))),
            None => Ok(Reply::Null.into()),
        }
    });
    Ok(step.alone())
}

/// `KV.QUORUM [options]`: how sure all commands of this connection want to be from now on. Without any, as the buckets say.
fn quorum(arguments: &mut Arguments, session: &mut Session) -> Begun {
    // One that is refused leaves all as it was: what follows must not be less sure.
    let asked = Asked::parse(arguments, Options::default(), session)?;
    if asked.context.is_some() || asked.ttl_ms.is_some() {
        return Err(Refusal::Syntax);
    }
    session.options = asked.options;
    Ok(Reply::OK.into())
}

fn told(came: Came) -> Result<Step, Reply> {
    let (context, siblings) = written(came)?;
    Ok(Reply::Array(vec![Reply::text(to_hex(&context)), Reply::Integer(siblings.into())]).into())
}

/// What follows key and value.
struct Asked {
    context: Option<Bytes>,
    ttl_ms: Option<u64>,
    options: Options,
}

impl Asked {
    /// Reads what is said beside these options.
    fn parse(arguments: &mut Arguments, options: Options, session: &Session) -> Result<Asked, Refusal> {
        let mut asked = Asked { context: None, ttl_ms: None, options };
        while let Some(option) = arguments.option() {
            let options = &mut asked.options;
            match option.as_str() {
                "R" => options.r = Some(size(arguments)?),
                "W" => options.w = Some(size(arguments)?),
                "PR" => options.pr = Some(size(arguments)?),
                "PW" => options.pw = Some(size(arguments)?),
                "STRICT" => (options.strict, options.sloppy) = (true, None),
                "SLOPPY" => (options.strict, options.sloppy) = (false, Some(true)),
                "CONTEXT" => asked.context = Some(from_hex(&arguments.bytes()?)?),
                other => {
                    asked.ttl_ms = Some(lifetime(other, arguments, &|| session.wall_ms())?.ok_or(Refusal::Syntax)?)
                }
            }
        }
        Ok(asked)
    }
}

fn size(arguments: &mut Arguments) -> Result<QuorumSize, Refusal> {
    let text = arguments.text()?.to_lowercase();
    text.parse().map_err(|bad: crate::core::bucket::BadQuorumSize| Refusal::Other(bad.to_string()))
}

fn from_hex(text: &[u8]) -> Result<Bytes, Refusal> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8);
    let byte = |pair: &[u8]| match pair {
        [high, low] => Some(digit(high)? << 4 | digit(low)?),
        _ => None,
    };
    let bytes: Option<Vec<u8>> = text.chunks(2).map(byte).collect();
    let bytes = bytes.filter(|bytes| !bytes.is_empty());
    bytes.map(Bytes::from).ok_or_else(|| Refusal::Other("no context: give all the digits that KV.GET answered".into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contexts_are_text() {
        assert_eq!(to_hex(&[0x01, 0xff]), "01ff");
        assert_eq!(from_hex(b"01Ff").unwrap()[..], [0x01, 0xff]);
        for wrong in ["", "0", "0g", "012"] {
            assert!(from_hex(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
