//! Writes the head when it has something new, when a reader asks for it, and otherwise seldom.
//!
//! Each write to object storage is billed, and kept under Object Lock. While nothing changes, the stored head gives the
//! same state as a later one, and only lacks the proof that it was still current.

use kv_cli_runtime::CliError;
use tokio::time::Instant;

use crate::format::{HEAD, Head};
use crate::session::Session;

/// Between two heads of an idle archive.
pub const IDLE_ROUNDS: u32 = 25;
/// How long each round writes a head after a request.
const REQUESTED_ROUNDS: u32 = 10;

pub struct HeadWriter {
    /// The newest head, after those that it replaces.
    names: Vec<String>,
    stored: Option<Stored>,
    /// The window must pass this time to include the last change.
    changed_ms: u64,
    requested_until: Instant,
}

struct Stored {
    head: Head,
    until_ms: Option<u64>,
    at: Instant,
}

impl HeadWriter {
    pub fn new(earlier: Vec<String>) -> HeadWriter {
        HeadWriter { names: earlier, stored: None, changed_ms: 0, requested_until: Instant::now() }
    }

    pub fn request(&mut self, session: &Session) {
        self.requested_until = Instant::now() + session.settings.interval * REQUESTED_ROUNDS;
    }

    /// Whether the place has lost the head, and so perhaps other files.
    pub async fn is_lost(&mut self, session: &Session) -> Result<bool, CliError> {
        let Some(name) = self.names.last() else { return Ok(false) };
        let is_lost = session.root.place.read(name, None).await?.is_none();
        if is_lost {
            self.stored = None;
        }
        Ok(is_lost)
    }

    /// `until_ms` is the end of the window with this head. Returns whether it has stored the head.
    pub async fn update(&mut self, session: &Session, head: Head, until_ms: Option<u64>) -> Result<bool, CliError> {
        let has_changed = self.stored.as_ref().is_none_or(|stored| !stored.head.has_positions_of(&head));
        if has_changed {
            self.changed_ms = head.chains.iter().map(|chain| chain.end_ms).fold(head.catalog.taken_ms, u64::max);
        } else if let Some(stored) = &self.stored {
            let lacks_change = stored.until_ms < Some(self.changed_ms) && stored.until_ms < until_ms;
            let is_old = stored.at.elapsed() >= session.settings.interval * IDLE_ROUNDS;
            if !lacks_change && !is_old && self.requested_until <= Instant::now() {
                return Ok(false);
            }
        }
        let name = session.root.write_json(HEAD, &[head.catalog.end_ms], &head).await?;
        self.stored = Some(Stored { head, until_ms, at: Instant::now() });
        self.names.retain(|earlier| *earlier != name);
        self.names.push(name);
        while self.names.len() > 1 {
            session.root.place.delete(&self.names[0]).await?;
            self.names.remove(0);
        }
        Ok(true)
    }
}
