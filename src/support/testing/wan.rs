//! An emulated wide-area network: the same conditions on all links between zones, and no fault on the others.

use std::cell::RefCell;
use std::time::Duration;

use crate::relay::{Cut, Link, Party, Relays};

/// The state of the links between zones.
#[derive(Clone, Debug, Default)]
pub struct Conditions {
    /// Each direction adds half of it.
    pub round_trip: Duration,
    /// For each pair of zones, in each direction. `None` is unlimited.
    pub bits_per_s: Option<u64>,
    /// A zone whose traffic with the others is silently lost.
    pub isolated: Option<String>,
}

pub struct Wan {
    relays: Relays,
    conditions: RefCell<Conditions>,
}

impl Wan {
    pub fn new(relays: Relays, conditions: Conditions) -> Wan {
        let wan = Wan { relays, conditions: RefCell::default() };
        wan.change(|initial| *initial = conditions);
        wan
    }

    /// Changes the conditions, also for open connections.
    pub fn change(&self, change: impl FnOnce(&mut Conditions)) {
        let mut conditions = self.conditions.borrow_mut();
        change(&mut conditions);
        let is_isolated = |party| self.relays.zone(party) == conditions.isolated.as_deref();
        self.relays.set_all(|from, to| match self.crosses_zones(from, to) {
            true => Link {
                delay: conditions.round_trip / 2,
                bytes_per_s: conditions.bits_per_s.map(|bits| bits / 8),
                cut: (is_isolated(from) || is_isolated(to)).then_some(Cut::Discard),
            },
            false => Link::default(),
        });
    }

    /// The bytes that have crossed between zones.
    pub fn bytes(&self) -> u64 {
        self.relays.bytes(|from, to| self.crosses_zones(from, to))
    }

    fn crosses_zones(&self, from: Party, to: Party) -> bool {
        self.relays.zone(from).zip(self.relays.zone(to)).is_some_and(|(from, to)| from != to)
    }
}
