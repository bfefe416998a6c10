//! Tracks clients that still connect unencrypted or anonymously to a node with TLS. Requiring authentication would lock
//! them out.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use kv_core::sync::lock;
use kv_wire::access::{Straggler, StragglerReport};

use crate::runtime::env::{Moment, now};

/// How long a client stays listed after its last connection closed. Some clients connect once per request.
const REMEMBERED: Duration = Duration::from_secs(600);
/// Limit on disconnected clients. Connected ones are bounded by `limits.connections_max`.
const GONE_MAX: usize = 256;

type Clients = BTreeMap<Straggler, (u32, Moment)>;

/// Each client with its number of open connections and the time it last closed one.
#[derive(Default)]
pub(super) struct Stragglers(Mutex<Clients>);

impl Stragglers {
    pub fn connected(&self, who: Straggler) {
        lock(&self.0).entry(who).or_insert((0, now())).0 += 1;
    }

    pub fn disconnected(&self, who: &Straggler) {
        let mut seen = lock(&self.0);
        if let Some((open, last)) = seen.get_mut(who) {
            (*open, *last) = (*open - 1, now());
        }
        let gone = seen.iter().filter(|(_, (open, _))| *open == 0);
        if gone.clone().count() > GONE_MAX
            && let Some(oldest) = gone.min_by_key(|(_, (_, last))| *last).map(|(who, _)| who.clone())
        {
            seen.remove(&oldest);
        }
    }

    pub fn report(&self) -> Vec<StragglerReport> {
        let report = |(who, &(open, last)): (&Straggler, &(u32, Moment))| {
            let ago = if open > 0 { Duration::ZERO } else { last.elapsed() };
            (ago < REMEMBERED).then(|| StragglerReport { who: who.clone(), open, ago_s: ago.as_secs() })
        };
        lock(&self.0).iter().filter_map(report).collect()
    }
}
