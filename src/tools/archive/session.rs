//! What the tasks of one era of an archiver share.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::rc::Rc;
use std::time::Duration;

use kv_cli_runtime::{CliError, Exit};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};

use crate::clock::ClockWatch;
use crate::format::{Directory, ShardName, chain_name, chain_number};
use crate::index::{Chain, Index};
use crate::source::Source;

/// Each holds a segment or a part of a base in memory.
const CONCURRENT_SEGMENTS: usize = 12;
const CONCURRENT_BASES: usize = 2;
/// A failover is over before its errors are worth a warning.
const WARN_AFTER: Duration = Duration::from_secs(10);
const WARN_INTERVAL: Duration = Duration::from_secs(60);

pub struct Settings {
    /// Between two segments of a shard.
    pub interval: Duration,
    /// How much of each bucket's log the nodes keep.
    pub log_bytes: u64,
    /// A smaller base counts as this large, so that a small shard does not get a new one all the time.
    pub base_bytes_min: u64,
    /// Whether each shard gets a new base, and the archive may change its key.
    pub is_full: bool,
    /// Tells this run's chains from those of another archiver.
    pub run: u32,
    /// Receives the notes and warnings.
    pub log: Box<dyn Fn(String)>,
}

pub struct Session {
    pub settings: Rc<Settings>,
    pub root: Directory,
    pub source: Rc<Source>,
    pub clock: ClockWatch,
    /// The archive with everything that this run has added.
    pub index: RefCell<Index>,
    /// The chains that this run extends. A follower abandons a chain that is removed here.
    pub open_chains: RefCell<BTreeSet<String>>,
    /// The shards to follow.
    pub shards: RefCell<Vec<ShardName>>,
    /// The new transactional buckets, each with a time at which it did not exist yet.
    pub created_after_ms: RefCell<BTreeMap<String, u64>>,
    pub segment_permits: Semaphore,
    pub base_permits: Semaphore,
    /// An error that no retry of this process can end.
    pub fatal_error: Cell<Option<CliError>>,
    last_chain: Cell<u64>,
    began: Instant,
}

impl Session {
    pub fn new(
        settings: Rc<Settings>,
        root: Directory,
        source: Rc<Source>,
        index: Index,
        clock: ClockWatch,
    ) -> Session {
        let names = index.chains.iter().map(|chain| &chain.name).chain(index.unusable.iter().map(|(name, _)| name));
        let last_chain = names.filter_map(|name| chain_number(name)).max().unwrap_or(0);
        Session {
            settings,
            root,
            source,
            clock,
            index: index.into(),
            open_chains: RefCell::default(),
            shards: RefCell::default(),
            created_after_ms: RefCell::default(),
            segment_permits: Semaphore::new(CONCURRENT_SEGMENTS),
            base_permits: Semaphore::new(CONCURRENT_BASES),
            fatal_error: Cell::new(None),
            last_chain: last_chain.into(),
            began: Instant::now(),
        }
    }

    pub fn log(&self, line: String) {
        (self.settings.log)(line);
    }

    /// All tasks begin a round together, so that the head that follows confirms them all.
    pub async fn next_round(&self) {
        let rounds = self.began.elapsed().as_millis() / self.settings.interval.as_millis() + 1;
        sleep_until(self.began + self.settings.interval * rounds as u32).await;
    }

    pub fn new_chain_name(&self) -> String {
        self.last_chain.update(|number| number + 1);
        chain_name(self.last_chain.get(), self.settings.run)
    }

    pub fn update_chain(&self, chain: &Chain) {
        let chains = &mut self.index.borrow_mut().chains;
        match chains.iter_mut().rfind(|known| known.name == chain.name) {
            Some(known) => known.clone_from(chain),
            None => chains.push(chain.clone()),
        }
    }
}

/// Warns of a step that keeps failing, and says when it works again. Ends the archiver if it never can.
pub struct FailureLog {
    what: String,
    /// When the next warning is due.
    warn_at: Option<Instant>,
    has_warned: bool,
    /// Since when every attempt has failed for its credentials.
    refused_at: Option<Instant>,
}

impl FailureLog {
    /// `what` continues "cannot …".
    pub fn new(what: String) -> FailureLog {
        FailureLog { what, warn_at: None, has_warned: false, refused_at: None }
    }

    pub fn record<T>(&mut self, session: &Session, result: Result<T, CliError>) -> Option<T> {
        let now = Instant::now();
        let is_refused = result.as_ref().is_err_and(is_incurable);
        self.refused_at = is_refused.then(|| self.refused_at.unwrap_or(now));
        match result {
            Ok(value) => {
                self.warn_at = None;
                if std::mem::take(&mut self.has_warned) {
                    session.log(format!("note: can {} again", self.what));
                }
                return Some(value);
            }
            // A node may refuse a client for a moment, while it starts or the cluster changes its users.
            Err(error) if self.refused_at.is_some_and(|at| at + WARN_AFTER <= now) => {
                session.fatal_error.set(Some(error))
            }
            Err(error) => {
                // The place has had its retries already.
                let patience = if matches!(error, CliError::Storage { .. }) { Duration::ZERO } else { WARN_AFTER };
                if *self.warn_at.get_or_insert(now + patience) <= now {
                    session.log(format!("warning: cannot {}, will retry: {error}", self.what));
                    self.warn_at = Some(now + WARN_INTERVAL);
                    self.has_warned = true;
                }
            }
        }
        None
    }
}

/// The process cannot get other credentials than those that it was started with.
fn is_incurable(error: &CliError) -> bool {
    match error {
        CliError::Storage { reason, .. } => {
            reason.contains("ExpiredToken") && env::var_os("AWS_SESSION_TOKEN").is_some()
        }
        error => error.exit() == Exit::Denied,
    }
}
