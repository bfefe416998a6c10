//! A value with a TTL neither disappears early nor comes back.
//!
//! No store strips a value before its expiry by a correct clock, however wrong its own clock is. A strict read returns
//! the value until it expires and nothing afterwards, within the clock skew. It never returns anything else: neither
//! the value that was superseded, nor what stripping has left.

use std::collections::BTreeMap;

use super::Finding;
use super::timeline::Timeline;
use crate::history::What;

pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let (mut writes, mut findings, skew) = (BTreeMap::new(), vec![], timeline.history.clock_skew_max);
    for (place, event) in timeline.history.events().iter().enumerate() {
        match &event.what {
            What::ExpiringWritten { key, write, asked, ttl } => {
                writes.insert(key, (place, *write, asked + ttl, event.at + ttl));
            }
            What::Stripped { store, key, expires } if event.at < *expires => {
                let what = format!("{store:?} strips it {} ms before it expires", (expires - event.at) / 1000);
                findings.push(Finding { about: key.to_string(), what, events: vec![place] });
            }
            What::ExpiringRead { key, asked, values } => {
                let (written, write, earliest, latest) = writes[key];
                let what = match &values[..] {
                    [] if event.at + skew < earliest => "its value is gone before it expires",
                    [value] if *value == write && *asked > latest + skew => "its value is read after it has expired",
                    [] => continue,
                    [value] if *value == write => continue,
                    _ => "a superseded or stripped value is read",
                };
                findings.push(Finding { about: key.to_string(), what: what.into(), events: vec![written, place] });
            }
            _ => {}
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use kv_core::id::StoreId;
    use kv_core::key::Key;

    use super::*;
    use crate::history::{History, Micros, WriteId};

    /// Whether an event is allowed after write 2, which expires between 1000 and 1010.
    fn passes(at: Micros, what: What) -> bool {
        let mut history = History::default();
        history.clock_skew_max = 100;
        history.record(10, What::ExpiringWritten { key: Key::bare("k"), write: WriteId(2), asked: 0, ttl: 1000 });
        history.record(at, what);
        check(&Timeline::new(&history)).is_empty()
    }

    #[test]
    fn reads_may_be_off_by_the_skew_and_stripping_may_not() {
        let read = |at, values: &[u64]| {
            let values = values.iter().copied().map(WriteId).collect();
            passes(at, What::ExpiringRead { key: Key::bare("k"), asked: at, values })
        };
        assert!(read(500, &[2]) && read(900, &[]) && read(1110, &[2]) && read(2000, &[]));
        assert!(!read(899, &[]) && !read(1111, &[2]) && !read(2000, &[1]) && !read(500, &[2, 1]));
        let strip = |at| passes(at, What::Stripped { store: StoreId(1), key: Key::bare("k"), expires: 1005 });
        assert!(strip(1005) && !strip(1004));
    }
}
