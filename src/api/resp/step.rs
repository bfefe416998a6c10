//! What a command leads to: an answer, or questions and what to do with their answers.

use std::pin::Pin;

use super::protocol::Reply;
use super::refusal::Refusal;
use super::session::Session;
use crate::core::request::{Answer, Failure, Request};

/// What came of a request.
pub type Came = Result<Answer, Failure>;

/// Goes on with what came of all requests of a step, in their order.
pub type Then = Box<dyn FnOnce(Vec<Came>, &mut Session) -> Result<Step, Reply>>;

/// Goes on with an answer.
pub type AndThen = Box<dyn FnOnce(Reply, &mut Session) -> Step>;

/// What a command, or a part of it, leads to; or why there is no such thing.
pub type Begun = Result<Step, Refusal>;

/// What happens next.
pub enum Step {
    /// The command is done.
    Reply(Reply),
    /// The store is asked, all at once.
    Ask {
        /// What.
        requests: Vec<Request>,
        /// What follows.
        then: Then,
        /// What may happen meanwhile.
        beside: Beside,
    },
    /// It takes longer, and concerns no key but whole buckets. No other command of the connection happens meanwhile.
    Run {
        /// The work.
        task: Pin<Box<dyn Future<Output = Reply>>>,
        /// What follows; `None`: it is answered.
        then: Option<AndThen>,
    },
}

/// Which other commands of a connection may happen while one asks the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Beside {
    /// Those that do the same with these keys, and those that are about others.
    Alike,
    /// Those that are about other keys: it looks before it writes.
    Others,
    /// None.
    Nothing,
}

impl Step {
    /// Asks one thing.
    pub fn ask(request: Request, then: impl FnOnce(Came, &mut Session) -> Result<Step, Reply> + 'static) -> Step {
        Step::ask_all(vec![request], |mut came, session| match came.pop() {
            Some(came) => then(came, session),
            None => Ok(Step::Reply(Reply::Null)),
        })
    }

    /// Asks several things at once; with none it goes on at once.
    pub fn ask_all(
        requests: Vec<Request>,
        then: impl FnOnce(Vec<Came>, &mut Session) -> Result<Step, Reply> + 'static,
    ) -> Step {
        Step::Ask { requests, then: Box::new(then), beside: Beside::Alike }
    }

    /// Does some work.
    pub fn run(task: impl Future<Output = Reply> + 'static) -> Step {
        Step::Run { task: Box::pin(task), then: None }
    }

    /// The same, while no other command of the connection touches these keys.
    pub fn alone(self) -> Step {
        self.beside(Beside::Others)
    }

    /// The same, while only these happen.
    pub fn beside(self, beside: Beside) -> Step {
        match self {
            Step::Ask { requests, then, .. } => Step::Ask { requests, then, beside },
            other => other,
        }
    }

    /// Goes on with what it answers.
    pub fn and_then(self, next: impl FnOnce(Reply, &mut Session) -> Step + 'static) -> Step {
        match self {
            Step::Reply(reply) => Step::ask_all(vec![], |_, session| Ok(next(reply, session))),
            Step::Ask { requests, then, beside } => {
                let then = |came, session: &mut Session| {
                    Ok(match then(came, session).unwrap_or_else(Step::Reply) {
                        Step::Reply(reply) => next(reply, session),
                        step => step.and_then(next),
                    })
                };
                Step::Ask { requests, then: Box::new(then), beside }
            }
            Step::Run { task, then: None } => Step::Run { task, then: Some(Box::new(next)) },
            Step::Run { task, then: Some(then) } => {
                let then = |reply, session: &mut Session| then(reply, session).and_then(next);
                Step::Run { task, then: Some(Box::new(then)) }
            }
        }
    }
}

impl From<Reply> for Step {
    fn from(reply: Reply) -> Step {
        Step::Reply(reply)
    }
}
