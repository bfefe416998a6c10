//! Checks that the history of one Redis key is linearizable with respect to [`Model`].

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use stateright::semantics::SequentialSpec;

use crate::linear::search::{self, End, Flaw, Step};
use crate::redis_model::{Model, Operation};
use crate::reply::Reply;

/// Operations printed before the one at which the search stopped.
const CONTEXT_OPERATIONS: usize = 24;

/// One operation as its client observed it.
#[derive(Clone, Debug)]
pub struct Record {
    /// The answered operations of one client must take effect in the order of `invoked`, even if they are pipelined.
    pub client: usize,
    pub operation: Operation,
    /// Taken before sending, from a counter that all clients share.
    pub invoked: usize,
    /// Taken from the same counter when the reply arrived or the client gave up.
    pub completed: usize,
    pub outcome: Outcome,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The operation took effect once, before it completed.
    Answered(Reply),
    /// The server promised that the operation had no effect.
    Refused(String),
    /// The operation takes effect at most once, after it was invoked. If the server reported this outcome, the
    /// operation cannot take effect after a later answered one of the same client.
    Unknown(String),
}

const NO_REPLY: &str = "no reply";

impl Outcome {
    /// Whether the connection failed before the reply.
    pub fn is_missing(&self) -> bool {
        matches!(self, Outcome::Unknown(text) if text == NO_REPLY)
    }

    /// Classifies the reply to the last command of an operation. `None` is a timeout or a lost connection.
    pub fn of(reply: Option<Reply>) -> Outcome {
        let Some(reply) = reply else { return Outcome::Unknown(NO_REPLY.into()) };
        // A transaction reports the failure of its key once per command.
        let parts = if let Reply::Array(parts) = &reply { parts.as_slice() } else { std::slice::from_ref(&reply) };
        let has_code = |part: &Reply, codes: &[&str]| match part {
            Reply::Error(message) => codes.iter().any(|code| message.starts_with(code)),
            _ => false,
        };
        let refusals = ["TRYAGAIN", "NOREPLICAS", "NOPERM", "NOAUTH", "EXECABORT"];
        if parts.iter().any(|part| has_code(part, &["UNKNOWN"])) {
            Outcome::Unknown(reply.to_string())
        } else if !parts.is_empty() && parts.iter().all(|part| has_code(part, &refusals)) {
            Outcome::Refused(reply.to_string())
        } else {
            Outcome::Answered(reply)
        }
    }
}

/// Why a history was not accepted, with the operations around the point at which the search stopped.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CheckError {
    /// No serial order explains the replies.
    Violation(String),
    /// The search found no order but could not try them all: too many outcomes are unknown.
    Inconclusive(String),
}

impl fmt::Display for CheckError {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            CheckError::Violation(excerpt) => write!(f, "no serial order explains the marked reply:\n{excerpt}"),
            CheckError::Inconclusive(excerpt) => write!(f, "the search gave up at the marked operation:\n{excerpt}"),
        }
    }
}

/// Checks all operations on a key that did not exist before them. The records may be in any order.
pub fn check(history: &[Record]) -> Result<(), CheckError> {
    let mut history = Vec::from_iter(history);
    history.sort_by_key(|record| record.invoked);
    let search = |horizon| search::check(State::default(), &steps(&history, horizon));
    // The full search is exponential in the number of unknown outcomes. Most of those operations take effect soon or
    // never, and an order found under that assumption is valid without it.
    let has_unknown = history.iter().any(|record| matches!(record.outcome, Outcome::Unknown(_)));
    if has_unknown && [0, 1, 4, 16, 64].into_iter().any(|horizon| search(horizon).is_ok()) {
        return Ok(());
    }
    search(usize::MAX).map_err(|flaw| match flaw {
        Flaw::Unexplained { step } => CheckError::Violation(excerpt(&history, step)),
        Flaw::TooMany { step } => CheckError::Inconclusive(excerpt(&history, step)),
    })
}

/// One step per record. An operation with unknown outcome may take effect until `horizon` later ones were answered.
fn steps(history: &[&Record], horizon: usize) -> Vec<Step<Action, Option<Reply>>> {
    let mut answered = BTreeMap::new();
    let step = |record: &&Record| {
        let sequence = answered.entry(record.client).or_insert(0);
        let (operation, is_ordered) = (Some(record.operation.clone()), !record.outcome.is_missing());
        let mut op = Action { client: record.client, sequence: *sequence, operation, is_ordered };
        let end = match &record.outcome {
            Outcome::Answered(reply) => {
                *sequence += 1;
                End::Returned(record.completed, Some(reply.clone()))
            }
            Outcome::Refused(_) => {
                op.operation = None;
                End::SettledBy(record.completed)
            }
            Outcome::Unknown(_) => {
                let later = history.iter().filter(|other| other.invoked > record.completed);
                let later = later.filter(|other| matches!(other.outcome, Outcome::Answered(_)));
                let last = [record].into_iter().chain(later).nth(horizon);
                last.map_or(End::Open, |last| End::SettledBy(last.completed))
            }
        };
        assert!(record.invoked < record.completed, "{record:?}");
        Step { op, invoked: record.invoked, end }
    };
    history.iter().map(step).collect()
}

struct Action {
    client: usize,
    /// The number of answered operations that the client invoked earlier.
    sequence: usize,
    /// `None` if the operation was refused.
    operation: Option<Operation>,
    /// Whether the client's next answered operation rules this one out.
    is_ordered: bool,
}

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    model: Model,
    /// Answered operations applied so far, by client. Besides enforcing pipeline order, this makes every such operation
    /// change the state. The search applies those that do not at once, which is wrong for a `SET` of the current value.
    applied: BTreeMap<usize, usize>,
}

impl SequentialSpec for State {
    type Op = Action;
    type Ret = Option<Reply>;

    /// The search calls this only for operations without a reply.
    fn invoke(&mut self, action: &Action) -> Option<Reply> {
        let is_overtaken = self.applied.get(&action.client).is_some_and(|applied| *applied > action.sequence);
        if !(action.is_ordered && is_overtaken) {
            self.model.apply(action.operation.as_ref()?);
        }
        None
    }

    fn is_valid_step(&mut self, action: &Action, reply: &Option<Reply>) -> bool {
        let (Some(operation), Some(reply)) = (&action.operation, reply) else { return false };
        let applied = self.applied.insert(action.client, action.sequence + 1).unwrap_or(0);
        applied == action.sequence && self.model.accepts(operation, reply)
    }
}

fn excerpt(history: &[&Record], marked: usize) -> String {
    let mut text = String::new();
    for (index, Record { client, operation, invoked, completed, outcome }) in history.iter().enumerate() {
        let is_relevant = index + CONTEXT_OPERATIONS >= marked || matches!(outcome, Outcome::Unknown(_));
        if is_relevant && *invoked < history[marked].completed {
            let mark = if index == marked { '>' } else { ' ' };
            let result = match outcome {
                Outcome::Answered(reply) => &reply.to_string(),
                Outcome::Refused(error) | Outcome::Unknown(error) => error,
            };
            writeln!(text, "{mark} {invoked}..{completed} client {client}: {operation} -> {result}").unwrap();
        }
    }
    text
}
