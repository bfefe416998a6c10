//! Who still comes plain or nameless to a node that has a certificate, and would be shut out by locking it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::node::env::{Moment, now};
use crate::wire::access::{Straggler, StragglerReport};

/// How long one is named after its last connection: some programs have one for each request.
const REMEMBERED: Duration = Duration::from_secs(600);
/// How many are remembered without a connection; those with one are bounded by `limits.connections_max`.
const GONE_MAX: usize = 256;

type Clients = BTreeMap<Straggler, (u32, Moment)>;

/// Each with its open connections, and when it closed one last.
#[derive(Default)]
pub(super) struct Stragglers(Mutex<Clients>);

impl Stragglers {
    pub fn connected(&self, who: Straggler) {
        self.lock().entry(who).or_insert((0, now())).0 += 1;
    }

    pub fn disconnected(&self, who: &Straggler) {
        let mut seen = self.lock();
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
        self.lock().iter().filter_map(report).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Clients> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
