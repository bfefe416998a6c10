//! The audit log, written to the log target `kv::audit`.
//!
//! Each kind of event has its own limit of lines per second, so that unauthenticated clients can neither fill the disk
//! nor crowd out other events. Suppressed lines are summarized. Administrative changes are never suppressed, and every
//! event is counted in the metrics.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_core::sync::lock;
use log::Level;

use crate::runtime::env::{Moment, now};
use crate::stats::{Counter, Stats};

const TARGET: &str = "kv::audit";
const WINDOW: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) enum Event {
    Handshake,
    Refused,
    Login,
    Denied,
    Change,
}

impl Event {
    const ALL: [Event; 5] = [Event::Handshake, Event::Refused, Event::Login, Event::Denied, Event::Change];

    /// The line's first word, its log level, the event's counter and the line limit per window.
    fn kind(self) -> (&'static str, Level, Counter, u64) {
        match self {
            Event::Handshake => ("handshake", Level::Info, Counter::HandshakesFailed, 20),
            Event::Refused => ("refused", Level::Warn, Counter::LoginsRefused, 20),
            Event::Login => ("login", Level::Info, Counter::Logins, 1000),
            Event::Denied => ("denied", Level::Warn, Counter::RequestsDenied, 100),
            Event::Change => ("change", Level::Info, Counter::AdminChanges, u64::MAX),
        }
    }
}

pub(super) struct Audit {
    stats: Arc<Stats>,
    /// For each kind of event: the start of its current window and the number of events since.
    windows: [Mutex<(Moment, u64)>; Event::ALL.len()],
}

impl Audit {
    pub fn new(stats: Arc<Stats>) -> Audit {
        Audit { stats, windows: Event::ALL.map(|_| Mutex::new((now(), 0))) }
    }

    pub fn record(&self, event: Event, what: fmt::Arguments) {
        let (word, level, counter, lines_max) = event.kind();
        self.stats.count(counter);
        if self.add(event, 1) <= lines_max {
            log::log!(target: TARGET, level, "{word} {what}");
        }
    }

    pub fn sum_up(&self) {
        Event::ALL.into_iter().for_each(|event| _ = self.add(event, 0));
    }

    /// Adds events and returns the current window's total. An expired window is summarized and reset first.
    fn add(&self, event: Event, more: u64) -> u64 {
        let (word, level, _, lines_max) = event.kind();
        let mut window = lock(&self.windows[event as usize]);
        let (began, events) = &mut *window;
        if began.elapsed() >= WINDOW {
            if *events > lines_max {
                log::log!(target: TARGET, level, "{word} and {} more suppressed in one second", *events - lines_max);
            }
            (*began, *events) = (now(), 0);
        }
        *events += more;
        *events
    }
}

/// Removes the key or prefix from the reason of a denial, because a key may be a secret, such as the ID of a session.
/// The reason is text because it may come from the leader of a bucket.
pub(super) fn without_key(reason: &str) -> String {
    let Some((permission, subject)) = reason.split_once(" on ") else { return reason.into() };
    let Some((kind @ ("key" | "prefix"), rest)) = subject.split_once(" '") else { return reason.into() };
    // Quotes within a name are escaped.
    let bucket = rest.rsplit_once("' of bucket '").map(|(_, bucket)| format!(" of bucket '{bucket}"));
    format!("{permission} on a {kind}{}", bucket.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use kv_core::access::{Need, Right};

    use super::*;

    #[test]
    fn a_denial_is_logged_without_its_key() {
        let name = b"secret' of bucket 'secret on key 'secret";
        for (need, expected) in [
            (Need::Key(Right::Read, b"b", name), "lacks read on a key of bucket 'b'"),
            (Need::Listing(b"b", name), "lacks read on a prefix of bucket 'b'"),
            (Need::Bucket(Right::Write, b"b"), "lacks write on all of bucket 'b'"),
        ] {
            assert_eq!(without_key(&format!("lacks {need}")), expected);
        }
    }
}
