//! The description of one command.

use bytes::Bytes;
use kv_core::access::Right;
use kv_wire::peer::TopicKind;

use crate::arguments::Arguments;
use crate::commands::Task;
use crate::commands::atomic::AtomicFunction;
use crate::commands::multi::MultiFunction;
use crate::error::CommandResult;
use crate::semantics::Entry;
use crate::session::Session;

/// Gets the arguments that follow the key.
pub type KeyFunction = fn(&mut Arguments, &mut Entry) -> CommandResult;

pub struct Command {
    /// In lower case. A subcommand is `container|name`, as in Redis.
    pub name: &'static str,
    /// The number of words, including the name. A negative number is a minimum.
    pub arity: i64,
    pub access: Access,
    pub handler: Handler,
    /// Takes the place of a [`Handler::Task`] in a transactional bucket.
    pub atomic: Option<AtomicFunction>,
    /// The position of the first key (0 for none), of the last key (negative from the end), and the step between keys.
    pub key_positions: [i64; 3],
    pub flags: &'static [Flag],
    pub usage: &'static str,
    /// How the command differs from Redis in an ordinary bucket.
    pub note: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flag {
    /// A write whose reply may be as large as the stored value.
    ReturnsValue,
    /// Only reads if nothing follows the key.
    ReadsWithoutOptions,
    /// The handler checks permissions, because they differ between the keys.
    AuthorizesKeys,
    /// Later commands of a transaction are authorized for another database.
    SelectsDatabase,
    /// Scripts may call it. They send the message once they have taken effect.
    Publishes(TopicKind),
    /// If all keys are the same, the last one runs as this single-key command, which can be part of a program.
    SingleKeyForm(&'static str),
    /// The word at this position is the number of keys that follow it.
    KeyCountAt(usize),
    /// Only writes the first key and only reads the others.
    Stores,
    /// Updates the first key and only writes the second.
    Moves,
    /// Waits while its reply is null, except in a transaction or a script.
    Blocks,
    /// Its keys follow `STREAMS`, and it blocks if it has the option `BLOCK`.
    ReadsStreams,
    /// An option may name a destination. Without one, the call runs as the command with the suffix `_ro`.
    MayStore,
    /// Its `BY` and `GET` patterns may read any key.
    Sorts,
    /// `EXEC` plans all commands before it runs any, so the later ones would not see the effect of this one.
    NotInTransaction,
    /// Waits for replicas, except in a transaction.
    Waits,
    /// An update that promises no exclusivity, so it needs no majority in a bucket with `collections = merge`.
    Merges,
    /// Likewise, unless the arguments after the key have a condition.
    MergesUnconditionally,
}

/// The permissions and the quorum that a command needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Allowed before authentication.
    Open,
    /// Allowed for every user.
    Login,
    /// Needs this permission for the whole cluster.
    Cluster(Right),
    Read,
    Write,
    /// A read-modify-write: needs both permissions and a majority of primaries.
    Update,
}

#[derive(Clone, Copy)]
pub enum Handler {
    Key(KeyFunction),
    /// Runs the named single-key command on each key.
    PerKey(&'static str, Join),
    /// Composed of single-key commands.
    Multi(MultiFunction),
    /// Depends only on the time in milliseconds, so scripts may call it.
    Stateless(fn(&mut Arguments, u64) -> CommandResult),
    Session(fn(&mut Arguments, &mut Session) -> CommandResult),
    Task(fn(&mut Arguments, &Session) -> CommandResult<Task>),
    /// Has subcommands.
    Container(&'static [Command]),
    // The remaining kinds use the table themselves, so it names them instead of pointing to their code.
    Control(Control),
    Scripting(Scripting),
    Introspection(Introspection),
}

/// How the replies for several keys combine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Join {
    /// There is only one reply, or all are equal.
    Any,
    Array,
    Sum,
    /// Counts the replies of `TYPE` other than `none`.
    CountExisting,
}

/// Commands that change the transaction state, the subscriptions or tracking, or end the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Control {
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    Reset,
    Quit,
    Subscribe(TopicKind),
    Unsubscribe(TopicKind),
    Tracking,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scripting {
    Eval,
    EvalSha,
    Function,
    Load,
    Exists,
    Flush,
    Kill,
}

impl Handler {
    pub fn runs_script(self) -> bool {
        matches!(self, Handler::Scripting(Scripting::Eval | Scripting::EvalSha | Scripting::Function))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Introspection {
    Count,
    List,
    Info,
    Docs,
    GetKeys,
    Help,
}

impl Command {
    pub(super) const fn new(
        name: &'static str,
        arity: i64,
        access: Access,
        usage: &'static str,
        handler: Handler,
    ) -> Command {
        let key_positions = match handler {
            Handler::Key(_) => [1, 1, 1],
            Handler::PerKey(..) => [1, -1, 1],
            _ => [0, 0, 0],
        };
        Command { name, arity, access, handler, atomic: None, key_positions, flags: &[], usage, note: "" }
    }

    pub(super) const fn keys(self, first: i64, last: i64, step: i64) -> Command {
        Command { key_positions: [first, last, step], ..self }
    }

    pub(super) const fn flags(self, flags: &'static [Flag]) -> Command {
        Command { flags, ..self }
    }

    pub(super) const fn atomic(self, function: AtomicFunction) -> Command {
        Command { atomic: Some(function), ..self }
    }

    pub(super) const fn note(self, note: &'static str) -> Command {
        Command { note, ..self }
    }

    pub fn has(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    /// Whether it lists, counts or deletes all keys of the selected database.
    pub fn uses_all_keys(&self) -> bool {
        self.atomic.is_some() && self.key_positions[0] == 0
    }

    pub(super) fn accepts(&self, words: usize) -> bool {
        if self.arity < 0 { words as i64 >= -self.arity } else { words as i64 == self.arity }
    }

    pub(super) fn subcommands(&self) -> &'static [Command] {
        if let Handler::Container(subcommands) = self.handler { subcommands } else { &[] }
    }

    /// The arguments among `words`, which start with the command's name.
    pub fn arguments<'a>(&self, words: &'a [Bytes]) -> Arguments<'a> {
        Arguments::new(self.name, words.get(1 + usize::from(self.name.contains('|'))..).unwrap_or_default())
    }
}

/// A single-key handler with one more argument.
macro_rules! key {
    ($function:path, $extra:expr) => {
        $crate::table::command::Handler::Key(|arguments, entry| $function(arguments, entry, $extra))
    };
}

macro_rules! multi {
    ($function:path $(, $extra:expr)*) => {
        $crate::table::command::Handler::Multi(|arguments, keyspace| Box::pin($function(arguments, keyspace $(, $extra)*)))
    };
}

pub(super) use key;
pub(super) use multi;
