//! Gives a running archiver the time to reach what a recovery needs.
//!
//! An idle archiver seldom writes a head, so a reader asks for one with a file. No clock says whether the archive is
//! current, because that of this machine may be wrong: the second new head was begun after the first had appeared.

use std::time::Duration;

use bytes::Bytes;
use kv_cli_runtime::{CliError, note, now_ms};
use tokio::time::{Instant, sleep};

use crate::era::Era;
use crate::format::{DIRECTORY, HEAD_REQUEST};
use crate::head_writer::IDLE_ROUNDS;
use crate::index::BadFiles;
use crate::recovery::{Moment, Recovery};

/// Between two heads of an idle archive, with rounds of three seconds.
const IDLE: Duration = Duration::from_secs(3 * IDLE_ROUNDS as u64);
/// A running archiver answers within this time.
pub const LAG: Duration = Duration::from_secs(10);
/// For one that has answered to catch up.
const CATCH_UP: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(500);

pub struct Listed {
    /// Not empty.
    pub eras: Vec<Era>,
    /// A time of the last era that follows all writes from before the recovery. `None` if no archiver has answered.
    pub present_ms: Option<u64>,
}

impl Listed {
    pub fn last(&self) -> &Era {
        self.eras.last().expect("an archive has an era")
    }

    /// The last era, and its last reading of the clock.
    fn progress(&self) -> (u32, u64) {
        (self.last().number, self.last().index.last_period().map_or(0, |period| period.end_ms))
    }
}

impl Recovery<'_> {
    pub(crate) async fn list(&self, bad: &BadFiles) -> Result<Listed, CliError> {
        let eras = Era::list(&self.place, &self.codec, bad).await?;
        if eras.is_empty() {
            return Err(self.place.error("it has no archive; `kv-cli backup PLACE --follow` writes one"));
        }
        Ok(Listed { eras, present_ms: None })
    }

    pub async fn await_archiver(&self) -> Result<Listed, CliError> {
        let began = Instant::now();
        let mut listed = self.list(&BadFiles::new()).await?;
        let age = Duration::from_millis(now_ms().saturating_sub(listed.progress().1));
        // No new head would repair the window of a damaged archive.
        if !self.needs_more(&listed) || !listed.last().index.damage.is_empty() && age > LAG {
            return Ok(listed);
        }
        let directory = self.place.child(DIRECTORY);
        let mut deadline = Instant::now() + LAG;
        if directory.write(HEAD_REQUEST, Bytes::new()).await.is_err() && age < IDLE + LAG {
            note("note: the place is read-only, so waiting for the archiver's next confirmation");
            deadline += IDLE;
        }

        let mut has_answered = false;
        while self.needs_more(&listed) && Instant::now() < deadline {
            sleep(POLL).await;
            let earlier = std::mem::replace(&mut listed, self.list(&BadFiles::new()).await?);
            let (era, end_ms) = listed.progress();
            if era == earlier.last().number {
                listed.present_ms = earlier.present_ms;
            }
            if listed.progress() == earlier.progress() || listed.present_ms.is_some() {
                continue;
            }
            if has_answered || began.elapsed() > LAG {
                listed.present_ms = Some(end_ms.saturating_sub(1));
            }
            has_answered = true;
            deadline = Instant::now() + CATCH_UP;
        }
        if !has_answered {
            // A file that remains costs only a few heads.
            _ = directory.delete(HEAD_REQUEST).await;
        }
        Ok(listed)
    }

    fn needs_more(&self, listed: &Listed) -> bool {
        let last = listed.last();
        if self.era.is_some_and(|number| number != last.number) {
            return false;
        }
        // The archiver learns of a new bucket some seconds after its first write.
        if self.bucket.is_some_and(|bucket| listed.eras.iter().all(|era| !era.index.lists(bucket))) {
            return listed.present_ms.is_none();
        }
        let latest_ms = last.window(self.bucket).latest();
        let lacks_present = listed.present_ms.is_none() || latest_ms < listed.present_ms;
        match self.at {
            Some(Moment::Latest) if !self.before_flush => latest_ms.is_none() && lacks_present,
            Some(Moment::At(time_ms)) if latest_ms >= Some(time_ms) || !last.shown.contains(time_ms) => false,
            Some(Moment::At(time_ms)) => {
                let reach = if listed.present_ms.is_some() { LAG } else { IDLE + LAG };
                time_ms < listed.progress().1 + reach.as_millis() as u64 || self.before_flush && lacks_present
            }
            _ => lacks_present,
        }
    }
}
