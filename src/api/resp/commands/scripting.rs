//! Scripts: `EVAL EVALSHA EVAL_RO EVALSHA_RO SCRIPT`.
//!
//! A script is run as one edit of the key that it names, where that key is edited: nobody writes the key meanwhile, and none is run twice.

use bytes::Bytes;

use super::values::{Found, edit, edited, found, read};
use super::{Command, Kind};
use crate::api::resp::arguments::Arguments;
use crate::api::resp::program::{self, Program, Script};
use crate::api::resp::protocol::Reply;
use crate::api::resp::refusal::Refusal;
use crate::api::resp::session::Session;
use crate::api::resp::step::{Begun, Step};
use crate::core::access::{Need, Right};
use crate::core::request::{Condition, Held};

const NOTE: &str = "of one key; one that fails has changed nothing";

pub const COMMANDS: &[Command] = &[
    Command::own("eval", -3, Kind::Edit, "script numkeys [key] [argument ...]", eval).note(NOTE),
    Command::own("evalsha", -3, Kind::Edit, "digest numkeys [key] [argument ...]", eval)
        .note("each node knows the scripts that it was given"),
    Command::own("eval_ro", -3, Kind::Read, "script numkeys [key] [argument ...]", eval).note("of one key"),
    Command::own("evalsha_ro", -3, Kind::Read, "digest numkeys [key] [argument ...]", eval).note("of one key"),
    Command::own("script", -2, Kind::Admin, "LOAD script | EXISTS digest [digest ...] | FLUSH", script),
];

fn eval(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let (name, given) = (arguments.command(), arguments.bytes()?);
    let scripts = &session.shared.scripts;
    let source = match name.starts_with("evalsha") {
        true => scripts.get(&given).ok_or(Refusal::NoScript)?,
        false => {
            scripts.load(given.clone());
            given
        }
    };
    let count: i64 = arguments.number()?;
    let keys = match count {
        ..0 => return Err(Refusal::Other("Number of keys can't be negative".into())),
        count if count as usize > arguments.len() => {
            return Err(Refusal::Other("Number of keys can't be greater than number of args".into()));
        }
        count => arguments.all().take(count as usize).collect::<Vec<Bytes>>(),
    };
    if keys.len() > 1 {
        let reason =
            "a script may name one key (numkeys 1): keys live on different nodes, and each is changed by itself";
        return Err(Refusal::Other(reason.into()));
    }
    let (key, only_reads) = (keys.into_iter().next(), name.ends_with("_ro"));
    let script = Script { source, key: key.clone(), arguments: arguments.all().collect(), only_reads };
    let Some(key) = key.map(|key| session.key(key)) else {
        return Ok(program::run(&script, None, &session.setting()).into());
    };
    if only_reads {
        return Ok(Step::ask(read(key.clone(), session), move |came, session| {
            let Found { values, context } = found(came)?;
            Ok(program::run(&script, Some(&mut Held::new(key, values, context)), &session.setting()).into())
        }));
    }
    let request = edit(key, Condition::Always, Program::Script(script).change(), session);
    Ok(Step::ask(request, |came, _| Ok(Program::answers(&edited(came)?)?.pop().unwrap_or(Reply::Null).into())))
}

fn script(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let (subcommand, scripts) = (arguments.option().unwrap_or_default(), &session.shared.scripts);
    Ok(match subcommand.as_str() {
        "LOAD" => Reply::text(scripts.load(arguments.bytes()?)),
        "EXISTS" => {
            Reply::Array(arguments.all().map(|digest| Reply::Integer(scripts.get(&digest).is_some().into())).collect())
        }
        "FLUSH" => {
            session.caller.may(Need::All(Right::Admin))?;
            scripts.flush();
            Reply::OK
        }
        // None runs for longer than a moment.
        "KILL" => return Err(Refusal::NotBusy),
        _ => return Err(Refusal::UnknownSubcommand { command: "script", subcommand }),
    }
    .into())
}
