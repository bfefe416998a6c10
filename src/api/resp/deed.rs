//! What a command does to one key, whichever way it comes: alone, between `MULTI` and `EXEC`, or from a script.

use bytes::Bytes;

use super::arguments::Arguments;
use super::commands::values::{edit, edited, fetching, one, one_and_context, read, write, written};
use super::program::Program;
use super::protocol::Reply;
use super::refusal::Refusal;
use super::session::Session;
use super::step::{Came, Step};
use crate::core::bucket::QuorumSize;
use crate::core::key::Key;
use crate::core::request::{
    Change, Condition, Edit, Edited, Failure, Held, Lifetime, Operation, Options, Request, Setting, Value,
};
use crate::wire::message::ReplicaError;

/// How often a change is judged whose key others write meanwhile.
const ATTEMPTS: u32 = 20;

/// What a command looks at.
pub struct Seen {
    /// The value, if there is one.
    pub value: Option<Bytes>,
    /// What is kept with it for other interfaces.
    pub metadata: Option<Bytes>,
    /// When it counts as deleted, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// The wall clock.
    pub now_ms: u64,
    /// How long a value may get.
    pub bytes_max: usize,
}

/// What it makes of it, if anything, and what it answers.
pub type Judged = Result<(Option<Change>, Reply), Refusal>;

/// What a command does to its key.
pub enum Deed {
    /// It only looks.
    Look(Box<dyn FnOnce(Seen) -> Reply>),
    /// It makes a change that the store knows, under a condition that it knows.
    Change {
        /// Only then.
        condition: Condition,
        /// What.
        change: Change,
        /// Whether the value that was there before is wanted.
        fetch: bool,
        /// What is answered.
        told: fn(Edited) -> Reply,
    },
    /// It looks, and makes a change accordingly.
    Judge(Box<dyn FnOnce(Seen) -> Judged>),
}

/// Milliseconds since 1970, for the few commands that want to know.
pub type Clock<'a> = &'a dyn Fn() -> u64;

/// Reads what follows a command's key.
pub type Parse = fn(&mut Arguments, Clock) -> Result<Deed, Refusal>;

/// A command about one key.
#[derive(Clone)]
pub struct Words {
    /// Its name.
    pub command: &'static str,
    /// How it is read.
    pub parse: Parse,
    /// What follows the key.
    pub rest: Vec<Bytes>,
}

/// Turns what came of a request into an answer.
pub type Told = Box<dyn FnOnce(Came, &Session) -> Result<Reply, Reply>>;

impl Deed {
    /// One that only looks.
    pub fn look(look: impl FnOnce(Seen) -> Reply + 'static) -> Deed {
        Deed::Look(Box::new(look))
    }

    /// One that makes a change.
    pub fn change(change: Change, told: fn(Edited) -> Reply) -> Deed {
        Deed::Change { condition: Condition::Always, change, fetch: false, told }
    }

    /// One that looks first.
    pub fn judge(judge: impl FnOnce(Seen) -> Judged + 'static) -> Deed {
        Deed::Judge(Box::new(judge))
    }

    /// What the store is asked, and what is answered then.
    pub fn ask(self, key: Key, words: &Words, session: &Session) -> (Request, Told) {
        match self {
            Deed::Look(look) => {
                let told: Told =
                    Box::new(move |came, session| Ok(look(Seen::at(one(came, session.on_siblings())?, session))));
                (read(key, session), told)
            }
            // It does not matter what is there: no majority is needed.
            Deed::Change {
                condition: Condition::Always,
                change: Change::Put { value, lifetime, .. },
                fetch: false,
                told,
            } if lifetime != Lifetime::Same => {
                let ttl_ms = if let Lifetime::Ms(ms) = lifetime { Some(ms) } else { None };
                let done = Edited { done: true, before: None, number: 0, context: None };
                (write(key, value, ttl_ms, session), Box::new(move |came, _| written(came).map(|_| told(done))))
            }
            Deed::Change { condition, change, fetch, told } => {
                let request = edit(key, condition, change, session);
                let request = if fetch { fetching(request) } else { request };
                (request, Box::new(move |came, _| Ok(told(edited(came)?))))
            }
            Deed::Judge(_) => {
                let change = Program::Commands(vec![words.all()]).change();
                let told: Told = Box::new(|came, _| Ok(Program::answers(&edited(came)?)?.pop().unwrap_or(Reply::Null)));
                (edit(key, Condition::Always, change, session), told)
            }
        }
    }

    /// The same within a program, to what the key holds there.
    pub fn apply(self, held: &mut Held, setting: &Setting) -> Result<Reply, Reply> {
        let on_siblings = setting.on_siblings;
        match self {
            Deed::Look(look) => Ok(look(Seen::within(held, setting)?)),
            Deed::Change { condition, change, fetch, told } => {
                let edit = Edit { condition, change, fetch, on_siblings };
                Ok(told(held.apply(&edit, setting.limits, setting.now_ms)?))
            }
            Deed::Judge(judge) => {
                let (change, reply) = judge(Seen::within(held, setting)?)?;
                if let Some(change) = change {
                    let edit = Edit { condition: Condition::Always, change, fetch: false, on_siblings };
                    held.apply(&edit, setting.limits, setting.now_ms)?;
                }
                Ok(reply)
            }
        }
    }
}

impl Seen {
    /// What a read has found.
    pub fn at(value: Option<Value>, session: &Session) -> Seen {
        let (value, metadata, expires_ms) =
            value.map_or((None, None, None), |value| (Some(value.bytes), value.metadata, value.expires_ms));
        let bytes_max = session.node.config.node.limits.object.value_bytes_max as usize;
        // Few commands want to know the time.
        let now_ms = if expires_ms.is_some() { session.wall_ms() } else { 0 };
        Seen { value, metadata, expires_ms, now_ms, bytes_max }
    }

    fn within(held: &Held, setting: &Setting) -> Result<Seen, Reply> {
        Ok(Seen {
            value: held.value(setting.on_siblings)?.cloned(),
            metadata: held.metadata().cloned(),
            expires_ms: held.expires_ms(),
            now_ms: setting.now_ms,
            bytes_max: setting.limits.value_bytes_max as usize,
        })
    }

    /// The same key with another value: what is kept with it stays, and so does its lifetime.
    pub fn changed(self, value: impl Into<Bytes>) -> Change {
        Change::Put { value: value.into(), metadata: self.metadata, lifetime: Lifetime::Same }
    }
}

impl Words {
    /// What it does.
    pub fn deed(&self, clock: Clock) -> Result<Deed, Refusal> {
        let mut arguments = Arguments::new(self.command, &self.rest);
        let deed = (self.parse)(&mut arguments, clock)?;
        arguments.end()?;
        Ok(deed)
    }

    /// As they stand in a program.
    pub fn all(&self) -> Vec<Bytes> {
        [Bytes::from_static(self.command.as_bytes())].into_iter().chain(self.rest.iter().cloned()).collect()
    }

    /// Does it to a key.
    pub fn begin(self, key: Key, session: &Session) -> Result<Step, Refusal> {
        let deed = match self.deed(&|| session.wall_ms())? {
            // Most are like this.
            Deed::Look(look) => {
                return Ok(Step::ask(read(key, session), |came, session| {
                    let value = one(came, session.on_siblings())?;
                    Ok(look(Seen::at(value, session)).into())
                }));
            }
            deed => deed,
        };
        let is_judged = matches!(deed, Deed::Judge(_));
        let (request, told) = deed.ask(key.clone(), &self, session);
        if !is_judged {
            return Ok(Step::ask(request, |came, session| Ok(told(came, session)?.into())));
        }
        Ok(Step::ask(request, move |came, session| match came {
            Err(Failure::Unavailable { reason, .. }) if reason == ReplicaError::Older.to_string() => {
                Ok(self.judged_here(key, ATTEMPTS))
            }
            came => Ok(told(came, session)?.into()),
        }))
    }

    /// Nodes of the first release know no programs. While a cluster is upgraded, what a read finds is judged here, and changed unless it was
    /// written since.
    fn judged_here(self, key: Key, attempts: u32) -> Step {
        let options = Options { r: Some(QuorumSize::Quorum), strict: true, ..Options::default() };
        let read = Request { operation: Operation::Get { key: key.clone() }, options };
        Step::ask(read, move |came, session| {
            let (value, context) = one_and_context(came, session.on_siblings())?;
            let Deed::Judge(judge) = self.deed(&|| session.wall_ms())? else { return Ok(Reply::Null.into()) };
            let (change, reply) = judge(Seen::at(value, session))?;
            let Some(change) = change else { return Ok(reply.into()) };
            let request = edit(key.clone(), Condition::Unchanged { since: context }, change, session);
            Ok(Step::ask(request, move |came, _| match edited(came)?.done {
                true => Ok(reply.into()),
                false if attempts > 1 => Ok(self.judged_here(key, attempts - 1)),
                false => Err(Reply::Error("TRYAGAIN others write the key all the time; nothing was done".into())),
            }))
        })
    }
}
