//! The commands, one file for each family.
//!
//! A command about one key says what it does to that ([`Deed`](super::deed::Deed)), whichever way it comes. Any other is a function: it takes
//! its words apart, makes requests of them, and says what to do with the answers. The tables of the families are all that there is:
//! `COMMAND` shows them, and so does `docs/redis.md`.

mod bits;
mod connection;
mod dynamo;
mod keys;
mod near;
mod numbers;
mod scan;
mod scripting;
mod server;
mod several;
mod strings;
mod transaction;
pub mod values;

use bytes::Bytes;

use super::arguments::Arguments;
use super::deed::{Clock, Parse, Words};
use super::program::Script;
use super::protocol::Reply;
use super::refusal::Refusal;
use super::session::Session;
use super::step::{Begun, Step};
use crate::core::access::{Denied, Need, Right};
use crate::core::request::{Held, Setting};

pub use transaction::{Transaction, Watched};

/// A command, and what is told of it.
pub struct Command {
    /// In lower case.
    name: &'static str,
    /// Words, the name included; if negative, at least so many.
    words: i64,
    kind: Kind,
    /// Which words are keys: the first, the last (from the end, if negative), and every how many.
    keys: [i64; 3],
    /// What follows its name.
    usage: &'static str,
    /// What one should know who knows it from Redis.
    note: &'static str,
    run: Run,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// For who has not logged in, too.
    Open,
    /// About the connection or the node.
    Admin,
    /// Reads as the bucket says.
    Read,
    /// Writes as the bucket says.
    Write,
    /// Needs a majority of the owners.
    Edit,
}

/// A function that does a command.
type Own = fn(&mut Arguments, &mut Session) -> Begun;

#[derive(Clone, Copy)]
enum Run {
    /// It is about the key that follows its name.
    Key(Parse),
    /// It does to several keys what another command does to one.
    Each {
        /// Which, in a program.
        of: &'static str,
        /// Words for each, the key included.
        words: usize,
        /// How the answers become one.
        join: Join,
        /// Outside of programs.
        own: Own,
    },
    /// It needs nothing but the time.
    Free(fn(&mut Arguments, Clock) -> Result<Reply, Refusal>),
    /// Anything else.
    Own(Own),
}

/// Commands about one key each, and how their answers become one.
type Parts = (Vec<(Bytes, Words)>, Join);

/// How the answers about several keys become one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Join {
    /// The only one as it is.
    Only,
    /// All of them.
    All,
    /// `OK`.
    Done,
    /// How many there are.
    Present,
    /// Their sum.
    Sum,
}

const NONE: [i64; 3] = [0, 0, 0];

impl Command {
    const fn new(name: &'static str, words: i64, kind: Kind, usage: &'static str, run: Run) -> Command {
        Command { name, words, kind, keys: NONE, usage, note: "", run }
    }

    const fn key(name: &'static str, words: i64, kind: Kind, usage: &'static str, parse: Parse) -> Command {
        Command::new(name, words, kind, usage, Run::Key(parse)).keys([1, 1, 1])
    }

    const fn each(
        name: &'static str,
        words: i64,
        kind: Kind,
        usage: &'static str,
        (of, each, join): (&'static str, usize, Join),
        own: Own,
    ) -> Command {
        Command::new(name, words, kind, usage, Run::Each { of, words: each, join, own }).keys([1, -1, each as i64])
    }

    const fn own(name: &'static str, words: i64, kind: Kind, usage: &'static str, own: Own) -> Command {
        Command::new(name, words, kind, usage, Run::Own(own))
    }

    const fn keys(self, keys: [i64; 3]) -> Command {
        Command { keys, ..self }
    }

    const fn note(self, note: &'static str) -> Command {
        Command { note, ..self }
    }

    fn takes(&self, words: usize) -> bool {
        let (words, limit) = (words as u64, self.words.unsigned_abs());
        if self.words < 0 { words >= limit } else { words == limit }
    }

    /// Whether the caller may do this to the keys among its words. Each request that it makes is judged, too; this is so that a
    /// command of several is refused whole, and a transaction before `EXEC`.
    fn allow(&self, words: &[Bytes], session: &Session) -> Result<(), Denied> {
        let [first, last, step] = self.keys;
        let rights: &[Right] = match (self.kind, self.name) {
            _ if first == 0 || words.len() <= first as usize => return session.caller.may(Need::Login),
            // It needs less of its source than of its target, which may be in another database, and writes once.
            (_, "copy") => return session.caller.may(Need::Login),
            (Kind::Read, _) => &[Right::Read],
            (Kind::Write, _) => &[Right::Write],
            _ => &[Right::Write, Right::Read],
        };
        let bucket = session.transaction.as_ref().and_then(Transaction::selected).unwrap_or(&session.bucket);
        let end = if last < 0 { words.len() } else { last as usize + 1 };
        let mut names = words.iter().take(end).skip(first as usize).step_by(step as usize);
        names.try_for_each(|name| {
            rights.iter().try_for_each(|right| session.caller.may(Need::Key(*right, bucket, name)))
        })
    }

    /// Begins it, given all its words.
    fn begin(&'static self, words: &[Bytes], session: &mut Session) -> Begun {
        let mut arguments = Arguments::new(self.name, &words[1..]);
        match self.run {
            Run::Key(parse) => {
                let (key, rest) = (session.key(arguments.bytes()?), words[2..].to_vec());
                Words { command: self.name, parse, rest }.begin(key, session)
            }
            Run::Free(answer) => Ok(answer(&mut arguments, &|| session.wall_ms())?.into()),
            Run::Each { own, .. } | Run::Own(own) => own(&mut arguments, session),
        }
    }

    /// The commands about one key each that it consists of, and how their answers become one; `None` if it is something else.
    fn parts(&self, words: &[Bytes]) -> Result<Option<Parts>, Refusal> {
        let part =
            |command, parse, words: &[Bytes]| (words[0].clone(), Words { command, parse, rest: words[1..].to_vec() });
        match self.run {
            Run::Key(parse) => Ok(Some((vec![part(self.name, parse, &words[1..])], Join::Only))),
            Run::Each { of, words: each, join, .. } => {
                let Some(Command { name, run: Run::Key(parse), .. }) = find(of.as_bytes()) else { return Ok(None) };
                if !(words.len() - 1).is_multiple_of(each) {
                    return Err(Refusal::Arguments(self.name));
                }
                Ok(Some((words[1..].chunks(each).map(|words| part(*name, *parse, words)).collect(), join)))
            }
            Run::Free(_) | Run::Own(_) => Ok(None),
        }
    }
}

impl Join {
    /// Of answers about one key each. What failed fails all.
    fn join(self, mut replies: Vec<Reply>) -> Reply {
        if self == Join::All {
            return Reply::Array(replies);
        }
        if let Some(error) = replies.iter().position(|reply| matches!(reply, Reply::Error(_))) {
            return replies.swap_remove(error);
        }
        let number = |reply: &Reply| if let Reply::Integer(number) = reply { *number } else { 0 };
        match self {
            Join::Only | Join::All => replies.pop().unwrap_or(Reply::Null),
            Join::Done => Reply::OK,
            Join::Present => Reply::count(replies.iter().filter(|reply| **reply != Reply::status("none")).count()),
            Join::Sum => Reply::Integer(replies.iter().map(number).sum()),
        }
    }
}

/// The families, by the names that Redis has for them. Those that are asked for most come first.
static FAMILIES: [(&str, &[Command]); 11] = [
    ("string", strings::COMMANDS),
    ("number", numbers::COMMANDS),
    ("bitmap", bits::COMMANDS),
    ("generic", keys::COMMANDS),
    ("several keys", several::COMMANDS),
    ("all keys", scan::COMMANDS),
    ("transactions", transaction::COMMANDS),
    ("scripting", scripting::COMMANDS),
    ("connection", connection::COMMANDS),
    ("server", server::COMMANDS),
    ("kv", dynamo::COMMANDS),
];

fn all() -> impl Iterator<Item = &'static Command> {
    FAMILIES.iter().flat_map(|(_, commands)| commands.iter())
}

fn find(name: &[u8]) -> Option<&'static Command> {
    all().find(|command| command.name.as_bytes().eq_ignore_ascii_case(name))
}

/// Bytes of an unknown command's name that are sent back.
const NAME_SHOWN_MAX: usize = 128;

/// The command that these words are.
fn command(words: &[Bytes]) -> Result<&'static Command, Refusal> {
    let name = words.first().map_or(&[][..], |name| name);
    match find(name) {
        None => {
            let shown = name[..name.len().min(NAME_SHOWN_MAX)].escape_ascii().to_string();
            Err(Refusal::UnknownCommand { name: shown, near: near::near(name) })
        }
        Some(command) if !command.takes(words.len()) => Err(Refusal::Arguments(command.name)),
        Some(command) => Ok(command),
    }
}

/// Begins a command, given its name and arguments.
pub fn begin(words: Vec<Bytes>, session: &mut Session) -> Step {
    let name = words.first().map_or(&[][..], |name| name);
    // A browser that somebody has talked into posting commands here: its request must not be taken for some.
    if name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:") {
        session.is_leaving = true;
    }
    let command = command(&words).and_then(|command| {
        if command.kind != Kind::Open {
            session.enter()?;
            // Who is no user any more is told so once.
            command.allow(&words, session).inspect_err(|_| session.is_leaving |= !session.caller.could(Need::Login))?;
        }
        Ok(command)
    });
    let begun = match &mut session.transaction {
        Some(transaction) if !command.as_ref().is_ok_and(|command| transaction::passes(command)) => {
            transaction.take(command, words, &session.node.config.node.limits)
        }
        _ => command.and_then(|command| command.begin(&words, session)),
    };
    begun.unwrap_or_else(|refusal| Step::Reply(refusal.into()))
}

/// Does a command of a program, given without its key, to what that holds.
pub fn apply(words: &[Bytes], held: &mut Held, setting: &Setting) -> Reply {
    let [name, rest @ ..] = words else { return Refusal::Syntax.into() };
    match find(name) {
        Some(Command { name, run: Run::Key(parse), .. }) => {
            applied(&Words { command: name, parse: *parse, rest: rest.to_vec() }, held, setting)
        }
        // A newer node may know more.
        _ => Refusal::UnknownCommand { name: name.escape_ascii().to_string(), near: None }.into(),
    }
}

fn applied(words: &Words, held: &mut Held, setting: &Setting) -> Reply {
    let deed = words.deed(&|| setting.now_ms).map_err(Reply::from);
    deed.and_then(|deed| deed.apply(held, setting)).unwrap_or_else(|error| error)
}

/// Does a command that a script has called, to what its key holds.
pub fn call(words: &[Bytes], script: &Script, held: Option<&mut Held>, setting: &Setting) -> Result<Reply, Reply> {
    let command = command(words)?;
    if let Run::Free(answer) = command.run {
        return Ok(answer(&mut Arguments::new(command.name, &words[1..]), &|| setting.now_ms)?);
    }
    if script.only_reads && !matches!(command.kind, Kind::Read) {
        return Err(Reply::Error("ERR Write commands are not allowed from read-only scripts.".into()));
    }
    let (parts, join) = command.parts(words)?.ok_or_else(|| {
        let reason = format!(
            "{} cannot be called by a script: one changes the key that it names first, and no other",
            command.name
        );
        Refusal::Other(reason)
    })?;
    if parts.iter().any(|(key, _)| script.key.as_ref() != Some(key)) {
        let reason = "a script touches only the key that it names first (numkeys 1): keys live on different nodes";
        return Err(Refusal::Other(reason.into()).into());
    }
    let Some(held) = held else { return Err(Refusal::Syntax.into()) };
    Ok(join.join(parts.iter().map(|(_, words)| applied(words, held, setting)).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_differ_and_are_in_lower_case() {
        for (i, command) in all().enumerate() {
            assert_eq!(command.name, command.name.to_lowercase());
            assert!(all().take(i).all(|other| other.name != command.name), "{}", command.name);
            assert!(near::near(command.name.as_bytes()).is_none(), "{} is there", command.name);
        }
        assert!(find(b"GeT").is_some() && find(b"gett").is_none());
        assert!(near::near(b"LPUSHX").is_some() && near::near(b"nonsense").is_none());
    }

    /// The tables of `docs/redis.md`.
    fn tables() -> String {
        let sure = |kind| match kind {
            Kind::Open | Kind::Admin => "",
            Kind::Read => "read",
            Kind::Write => "write",
            Kind::Edit => "edit",
        };
        let row = |command: &Command| {
            let name = format!("{} {}", command.name.to_uppercase(), command.usage);
            format!("| `{}` | {} | {} |\n", name.trim_end().replace('|', "\\|"), sure(command.kind), command.note)
        };
        let table = |(family, commands): &(&str, &[Command])| {
            let rows: String = commands.iter().map(row).collect();
            format!("| {family} | | what differs |\n|---|---|---|\n{rows}")
        };
        FAMILIES.iter().map(table).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn the_manual_has_every_command() {
        let page = include_str!("../../../../docs/redis.md");
        assert!(page.contains(&tables()), "docs/redis.md needs these tables:\n{}", tables());
    }
}
