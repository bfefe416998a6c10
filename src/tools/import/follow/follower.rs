//! Starts one session after another until the cut-over.

use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use kv_cli_runtime::{CliError, Exit, note};

use super::guard::{Consent, Guard, SessionError};
use super::history::Checkpoint;
use super::session::Session;
use super::status::{Shared, Status};
use super::target::Target;
use crate::redis::topology::Topology;

/// A key that changes several times in a round is copied once.
const ROUND_TIME_MIN: Duration = Duration::from_millis(100);
const TOPOLOGY_INTERVAL: Duration = Duration::from_secs(2);
/// The sooner a restarted server is compared, the fewer new writes look like a loss.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// After a comparison has found a loss, the next one waits this many times its duration.
const COMPARISON_BACKOFF: u32 = 4;
/// The cut-over needs this long without a write on the source.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// The cut-over fails if the source is still written, or unreachable, this long after the signal.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Follower<'a> {
    pub topology: Topology,
    pub target: Target,
    pub consent: Consent,
    pub shared: &'a Shared,
}

impl Follower<'_> {
    /// Returns after the cut-over.
    pub fn run(&mut self) -> Result<(), CliError> {
        let mut last_warning = String::new();
        let mut drain_began = None;
        loop {
            let began = Instant::now();
            let was_draining = self.is_draining();
            let Err(error) = self.run_session() else { return self.target.release() };
            let is_loss = matches!(error, SessionError::PossibleLoss(_));
            let error = CliError::from(error);
            let is_late = self.is_draining() && drain_began.get_or_insert_with(Instant::now).elapsed() >= DRAIN_TIMEOUT;
            let may_retry = matches!(error, CliError::Redis { .. }) && !self.target.databases.is_empty();
            if !may_retry || is_late || is_loss && was_draining {
                return Err(error);
            }
            if is_loss {
                self.target.state.source.forget_file_lengths();
                if !matches!(self.shared.set_status(Status::Paused), Status::Paused) {
                    note(format_args!("warning: {error}"));
                }
                self.wait(RESTART_DELAY.max(COMPARISON_BACKOFF * began.elapsed()));
                continue;
            }
            let warning = error.to_string().lines().next().unwrap_or_default().to_owned();
            if !matches!(self.shared.set_status(Status::Connecting), Status::Connecting) || warning != last_warning {
                note(format_args!("warning: {warning}; reconnecting to copy all keys again"));
            }
            last_warning = warning;
            self.wait(if error.exit() == Exit::CannotConnect { RECONNECT_DELAY } else { RESTART_DELAY });
        }
    }

    fn is_draining(&self) -> bool {
        self.shared.is_draining.load(Ordering::SeqCst)
    }

    /// Ends early for a cut-over.
    fn wait(&self, delay: Duration) {
        let began = Instant::now();
        sleep(RECONNECT_DELAY);
        while began.elapsed() < delay && !self.is_draining() {
            sleep(RECONNECT_DELAY);
        }
    }

    fn run_session(&mut self) -> Result<(), SessionError> {
        self.target.confirm_claim()?;
        let mut session = Session::new(self.topology.connect()?, &self.topology.endpoint)?;
        let is_first = self.target.databases.is_empty();
        let endpoint = &self.topology.endpoint;
        let mut guard = Guard { primaries: &mut session.primaries, endpoint, target: &mut self.target };
        if is_first {
            guard.start(self.consent)?;
            self.shared.has_claim.store(true, Ordering::SeqCst);
        } else {
            guard.resume()?;
        }
        let result = self.follow(&mut session);
        self.target.state.source = Checkpoint::of(&session.primaries);
        Ok(result?)
    }

    fn follow(&mut self, session: &mut Session) -> Result<(), CliError> {
        let mut last_write = Instant::now();
        let mut last_scan = Instant::now();
        let mut topology_checked = Instant::now();
        let mut drain_began = None;
        let mut was_drained = false;
        loop {
            let began = Instant::now();
            let is_draining = self.is_draining();
            if topology_checked.elapsed() >= TOPOLOGY_INTERVAL {
                self.topology.check_unchanged(&mut session.primaries, false)?;
                self.target.check_evictions()?;
                topology_checked = Instant::now();
            }
            if is_draining && drain_began.is_none() {
                drain_began = Some(began);
                session.queue.retry_failed();
            }
            let has_room = session.queue.has_room();
            // If there is room and nothing was written since the previous round's `INFO`, all changes are now queued.
            let was_written = session.collect(&self.target, is_draining)?;
            if was_written {
                if drain_began.is_some_and(|drain_began| last_write >= drain_began + DRAIN_TIMEOUT) {
                    return Err(CliError::Usage("the source still receives writes; stop all its clients first".into()));
                }
                last_write = Instant::now();
            } else if was_drained && began >= last_write.max(last_scan) + QUIET_TIME {
                self.topology.check_unchanged(&mut session.primaries, true)?;
                return session.check_complete();
            }
            if !session.is_scanned() {
                // On a shared source, writes are recognized only after the scans.
                last_scan = Instant::now();
            }
            session.round(&mut self.target, is_draining)?;
            let is_copied = session.is_scanned() && session.queue.backlog() == 0 && self.target.rechecks.is_empty();
            was_drained = is_draining && has_room && !was_written && is_copied;
            self.shared.set_status(session.status());
            if session.is_scanned() {
                sleep(ROUND_TIME_MIN.saturating_sub(began.elapsed()));
            }
        }
    }
}
