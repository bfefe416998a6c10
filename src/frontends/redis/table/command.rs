//! The description of one command.

use bytes::Bytes;
use kv_core::access::Right;
use kv_core::collection::Kind;
use kv_wire::peer::TopicKind;

use crate::arguments::Arguments;
use crate::commands::Task;
use crate::commands::atomic::{AtomicFunction, KeyUse};
use crate::commands::multi::MultiFunction;
use crate::error::CommandResult;
use crate::semantics::Entry;
use crate::semantics::events::Event;
use crate::session::Session;

/// Gets the arguments that follow the key.
pub type KeyFunction = fn(&mut Arguments, &mut Entry) -> CommandResult;
/// Gets the arguments that follow the key.
pub type ConditionTest = fn(&[Bytes]) -> bool;

pub struct Command {
    /// In lower case. A subcommand is `container|name`, as in Redis.
    pub name: &'static str,
    /// The number of words, including the name. A negative number is a minimum.
    pub arity: i64,
    pub access: Access,
    /// Whether a bucket that has reached its `max_bytes` refuses the command.
    pub adds_data: bool,
    pub event: Event,
    /// Set if the command [merges](Flag::Merges) unless it has a condition.
    pub is_conditional: Option<ConditionTest>,
    /// Set if it lists, counts or deletes all keys of the selected database.
    pub gather: Option<Gather>,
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
    /// A value follows each of those keys.
    CountsPairs,
    /// Only writes the first key and only reads the others.
    Stores,
    /// Updates the first key and only writes the second.
    Moves,
    /// Waits while its reply is null, except in a transaction or a script.
    Blocks(Kind),
    /// Its keys follow `STREAMS`, and it blocks if it has the option `BLOCK`.
    ReadsStreams,
    /// An option may name a destination. Without one, the call runs as the command with the suffix `_ro`.
    MayStore,
    /// Its `BY` and `GET` patterns may read any key.
    Sorts,
    /// `EXEC` plans all commands before it runs any, so the later ones would not see the effect of this one.
    NotInTransaction,
    /// For the same reason, no `FCALL` may follow it in a transaction.
    ChangesFunctions,
    /// Waits for replicas, except in a transaction.
    Waits,
    /// An update that promises no exclusivity, so it needs no majority in a bucket with `collections = merge`.
    Merges,
    /// LRU eviction does not count it as a use of its keys.
    Inspects,
    /// LRU eviction counts it even after `CLIENT NO-TOUCH`.
    Touches,
    /// Changes a stream without giving its blocked readers anything.
    Consumes,
    WritesOtherDatabases,
    /// Has no effect, and the client's node answers it for a script. Subcommands inherit this.
    DescribesServer,
    /// Clients choose a node by it, so it fails at once while the node starts. Subcommands inherit this.
    FindsNodes,
}

/// An [`Access`] as a row states it. A command that writes must say whether it adds data.
#[derive(Clone, Copy)]
pub(super) enum Class {
    Open,
    Login,
    Cluster(Right),
    Read,
    Write(Growth),
    Update(Growth),
}

/// Follows the flag `denyoom` of Redis. The commands within a script or transaction are checked by themselves.
#[derive(Clone, Copy)]
pub(super) enum Growth {
    Adds,
    AddsNothing,
}

/// How the replies of the shards combine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Gather {
    Count,
    Listing,
    /// One of them, at random.
    Sample,
    /// The client's node lists the keys. With one shard the leader does, because it remembers the cursors.
    Cursor,
    /// The command's task asks the shards.
    Task,
    /// Likewise, and even with one shard, unless the command is part of a transaction or script.
    Steps,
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
    Acl(Acl),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Acl {
    SetUser,
    Load,
    DryRun,
    Categories,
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
    Show,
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
        class: Class,
        usage: &'static str,
        handler: Handler,
    ) -> Command {
        let key_positions = match handler {
            Handler::Key(_) => [1, 1, 1],
            Handler::PerKey(..) => [1, -1, 1],
            _ => [0, 0, 0],
        };
        let access = match class {
            Class::Open => Access::Open,
            Class::Login => Access::Login,
            Class::Cluster(right) => Access::Cluster(right),
            Class::Read => Access::Read,
            Class::Write(_) => Access::Write,
            Class::Update(_) => Access::Update,
        };
        Command {
            name,
            arity,
            access,
            adds_data: matches!(class, Class::Write(Growth::Adds) | Class::Update(Growth::Adds)),
            event: Event::Named(name),
            is_conditional: None,
            gather: None,
            handler,
            atomic: None,
            key_positions,
            flags: &[],
            usage,
            note: "",
        }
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

    pub(super) const fn all_keys(self, function: AtomicFunction, gather: Gather) -> Command {
        Command { gather: Some(gather), ..self.atomic(function) }
    }

    /// Replaces the command's name as its keyspace notification.
    pub(super) const fn event(self, event: Event) -> Command {
        Command { event, ..self }
    }

    pub(super) const fn merges_unless(self, is_conditional: ConditionTest) -> Command {
        Command { is_conditional: Some(is_conditional), ..self }
    }

    pub(super) const fn note(self, note: &'static str) -> Command {
        Command { note, ..self }
    }

    pub fn has(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    #[inline]
    pub fn key_use(&self) -> KeyUse {
        let of_flag = |flag: &Flag| match flag {
            Flag::Inspects => Some(KeyUse::Inspects),
            Flag::Touches => Some(KeyUse::Touches),
            Flag::Consumes => Some(KeyUse::Consumes),
            _ => None,
        };
        self.flags.iter().find_map(of_flag).unwrap_or(KeyUse::Usual)
    }

    /// The type that a blocking pop or move waits for.
    pub fn awaited_kind(&self) -> Option<Kind> {
        self.flags.iter().find_map(|flag| if let Flag::Blocks(kind) = flag { Some(*kind) } else { None })
    }

    pub fn uses_all_keys(&self) -> bool {
        self.gather.is_some()
    }

    pub fn accepts(&self, words: usize) -> bool {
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
