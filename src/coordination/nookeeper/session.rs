//! The [`Session`] implementation for Nookeeper.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_core::mutant;
use kv_core::sync::lock;
use tokio::sync::watch;

use super::ask::{CallFailure, Completion, LeaderClient};
use super::link::message::LeaderRequest;
use crate::api::{self, Error, Read, Session, SessionState, Watch};
use crate::state::{Action, Answer, Numbered, Sequences};
use crate::tree::{Change, Content, Listing, Outcome, Path, Refusal, SessionId, Stat, Tree};
use crate::watch::Watched;

pub(super) async fn open(asker: Arc<LeaderClient>, timeout: Duration) -> Result<Box<dyn Session>, Error> {
    let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
    // A retry opens a second session; the first is never renewed and expires.
    let answered = asker.ask(LeaderRequest::Act(Action::Open { timeout_ms })).await.map_err(connection_loss)?;
    let Answer::Opened { session: id, timeout_ms } = answered.reply? else { return Err(Error::strange()) };
    let state = asker.replica.session_state(id);
    let timeout = Duration::from_millis(timeout_ms);
    Ok(Box::new(NookeeperSession { asker, id, timeout, state, sequences: Mutex::default() }))
}

struct NookeeperSession {
    asker: Arc<LeaderClient>,
    id: SessionId,
    timeout: Duration,
    state: watch::Receiver<SessionState>,
    sequences: Mutex<Sequences>,
}

impl NookeeperSession {
    async fn act(&self, action: Action) -> Result<Completion, CallFailure> {
        let answered = self.asker.ask(LeaderRequest::Act(action)).await;
        self.asker.replica.set_connected(self.id, answered.is_ok());
        answered
    }

    async fn write(&self, changes: Vec<Change>) -> Result<Vec<Outcome>, Error> {
        let in_flight = InFlight::begin(&self.sequences)?;
        let Numbered { sequence, settled_below } = in_flight.numbered;
        let write = Action::Write { session: self.id, sequence, settled_below, changes };
        written(self.act(write).await.map_err(write_failure)?)
    }

    fn read<T>(&self, read: impl FnOnce(&Tree) -> Result<T, Refusal>) -> Result<Read<T>, Error> {
        self.asker.replica.read(|state| {
            if !state.is_open(self.id) {
                return Err(Error::SessionExpired);
            }
            let tree = state.tree();
            Ok(Read { value: read(tree)?, revision: tree.revision() })
        })
    }

    async fn end(&self) -> Result<(), Error> {
        let Completion { reply, maybe_repeated } =
            self.act(Action::Close { session: self.id }).await.map_err(write_failure)?;
        match reply {
            // An earlier attempt, whose reply was lost, closed it.
            Err(Refusal::SessionExpired { .. }) if maybe_repeated => Ok(()),
            reply => Ok(reply.map(drop)?),
        }
    }
}

fn written(Completion { reply, maybe_repeated }: Completion) -> Result<Vec<Outcome>, Error> {
    match reply {
        Ok(Answer::Written(outcomes)) => Ok(outcomes),
        Ok(_) => Err(Error::strange()),
        // An earlier attempt may have been applied; its cached reply was discarded with the session.
        Err(Refusal::SessionExpired { .. }) if maybe_repeated => {
            Err(Error::OutcomeUnknown { cause: "the session ended before the reply arrived".into() })
        }
        Err(refusal) => Err(refusal.into()),
    }
}

/// A guard that settles a write's sequence number when the write completes or is cancelled.
struct InFlight<'a> {
    sequences: &'a Mutex<Sequences>,
    numbered: Numbered,
}

impl InFlight<'_> {
    fn begin(sequences: &Mutex<Sequences>) -> Result<InFlight<'_>, Refusal> {
        let numbered = lock(sequences).begin()?;
        Ok(InFlight { sequences, numbered })
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        lock(self.sequences).settle(self.numbered.sequence);
    }
}

/// The error for an unanswered call that has no visible effect.
fn connection_loss(unanswered: CallFailure) -> Error {
    Error::ConnectionLoss { cause: unanswered.cause }
}

/// The error for an unanswered call that may have changed the tree.
fn write_failure(CallFailure { maybe_done, cause }: CallFailure) -> Error {
    if maybe_done { Error::OutcomeUnknown { cause } } else { Error::ConnectionLoss { cause } }
}

impl Session for NookeeperSession {
    fn id(&self) -> SessionId {
        self.id
    }

    fn timeout(&self) -> Duration {
        self.timeout
    }

    fn state(&self) -> watch::Receiver<SessionState> {
        self.state.clone()
    }

    fn renew(&self) -> api::Answer<'_, ()> {
        Box::pin(async {
            let answered = self.act(Action::Renew { session: self.id }).await;
            Ok(answered.map_err(connection_loss)?.reply.map(drop)?)
        })
    }

    fn close(&self) -> api::Answer<'_, ()> {
        Box::pin(self.end())
    }

    fn multi(&self, changes: Vec<Change>) -> api::Answer<'_, Vec<Outcome>> {
        Box::pin(self.write(changes))
    }

    fn get(&self, path: &Path) -> api::Answer<'_, Read<Content>> {
        let path = path.clone();
        Box::pin(async move { self.read(|tree| tree.get(&path)) })
    }

    fn exists(&self, path: &Path) -> api::Answer<'_, Read<Option<Stat>>> {
        let path = path.clone();
        Box::pin(async move { self.read(|tree| Ok(tree.stat(&path))) })
    }

    fn children(&self, path: &Path) -> api::Answer<'_, Read<Listing>> {
        let path = path.clone();
        Box::pin(async move { self.read(|tree| tree.children(&path)) })
    }

    fn sync(&self) -> api::Answer<'_, ()> {
        Box::pin(async {
            if !mutant!(LearnerReadAsCurrent) {
                // Returns once this replica has applied the leader's read index.
                self.asker.ask(LeaderRequest::ReadIndex).await.map_err(connection_loss)?.reply?;
            }
            self.read(|_| Ok(())).map(drop)
        })
    }

    fn watch(&self, path: &Path, watched: Watched) -> api::Answer<'_, Box<dyn Watch>> {
        let path = path.clone();
        Box::pin(async move {
            let added = self.asker.replica.add_watch(self.id, path, watched);
            Ok(Box::new(added.ok_or(Error::SessionExpired)?) as Box<dyn Watch>)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_whose_session_ended_may_have_happened_if_it_was_sent_before() {
        let refused = |maybe_repeated| {
            let reply = Err(Refusal::SessionExpired { session: SessionId(1) });
            written(Completion { reply, maybe_repeated }).unwrap_err()
        };
        assert_eq!(refused(false), Error::SessionExpired);
        assert!(refused(true).outcome_unknown());
    }
}
