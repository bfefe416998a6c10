//! Indexes the commands on collections and channels, and the periods in which the cluster was healthy.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use kv_core::key::Key;

use super::timeline::Place;
use crate::history::collections::{Command, Element, Event, Outcome};
use crate::history::{ClientId, History, Micros, What};

/// The time after a fault in which silent links time out and reconnect, and nodes regain their leases.
pub const RECOVERY: Micros = 3_000_000;
/// A peer that missed a node's crash refuses it as a clone until the old link has been silent for three seconds. The
/// node may then wait another two before it dials again.
const RESTART_RECOVERY: Micros = 5_000_000;
/// How long a healthy cluster may take to wake a waiter or to deliver a message.
pub const DELAY_MAX: Micros = 1_000_000;

/// A command and its outcome. The workload completes every command, if only by giving up.
pub struct Call<'h> {
    pub client: ClientId,
    pub key: &'h Key,
    pub command: &'h Command,
    pub invoked: Place,
    pub completed: Place,
    pub outcome: &'h Outcome,
}

impl<'h> Call<'h> {
    /// The elements of a successful reply.
    pub fn elements(&self) -> &'h [Element] {
        if let Outcome::Done(elements) = self.outcome { elements } else { &[] }
    }

    pub fn is_done(&self) -> bool {
        matches!(self.outcome, Outcome::Done(_))
    }

    pub fn is_unknown(&self) -> bool {
        matches!(self.outcome, Outcome::Unknown(_) | Outcome::Invalid(_))
    }

    pub fn moves_to(&self, key: &Key) -> bool {
        matches!(self.command, Command::Move { to, .. } if to == key)
    }

    /// The elements that the command is known to have put into `key`.
    pub fn added_to(&self, key: &Key) -> &'h [Element] {
        let is_add = self.key == key && matches!(self.command, Command::Add(_));
        if is_add || self.moves_to(key) { self.elements() } else { &[] }
    }

    /// The elements that the command is known to have taken out of `key`.
    pub fn removed_from(&self, key: &Key) -> &'h [Element] {
        let removes =
            matches!(self.command, Command::Remove(_) | Command::Pop(_) | Command::BlockingPop | Command::Move { .. });
        if removes && self.key == key { self.elements() } else { &[] }
    }

    pub fn places(&self) -> [Place; 2] {
        [self.invoked, self.completed]
    }
}

/// All commands, in the order of their completion.
pub fn calls(history: &History) -> Vec<Call<'_>> {
    let (mut calls, mut pending) = (vec![], BTreeMap::<ClientId, VecDeque<_>>::new());
    for (place, event) in events(history) {
        match event {
            Event::Invoked { client, key, command, .. } => {
                pending.entry(*client).or_default().push_back((place, key, command));
            }
            Event::Completed { client, outcome } => {
                let oldest = pending.get_mut(client).and_then(VecDeque::pop_front);
                let (invoked, key, command) = oldest.expect("the command was invoked");
                calls.push(Call { client: *client, key, command, invoked, completed: place, outcome });
            }
            _ => {}
        }
    }
    calls
}

pub fn events(history: &History) -> impl Iterator<Item = (Place, &Event)> {
    history.events().iter().enumerate().filter_map(|(place, event)| match &event.what {
        What::Collections(event) => Some((place, event)),
        _ => None,
    })
}

/// The periods without a fault, each from [`RECOVERY`] after the previous one. Ring changes are not faults.
pub fn healthy_periods(history: &History) -> Vec<Range<Micros>> {
    let (mut periods, mut since, mut has_failed) = (vec![], None, false);
    let mut restarted = 0;
    for event in history.events() {
        if matches!(event.what, What::Started { .. }) && (has_failed || since.is_some()) {
            restarted = event.at + RESTART_RECOVERY;
        }
        let is_healthy = match &event.what {
            What::Collections(Event::Healthy(is_healthy)) => *is_healthy,
            // A reboot or a change of the clock takes no time.
            What::Struck(_) | What::Faulted { .. } | What::Started { .. } if since.is_some() => true,
            _ => continue,
        };
        has_failed |= since.is_some();
        periods.extend(since.map(|since| since..event.at));
        since = is_healthy.then_some(restarted.max(event.at + if has_failed { RECOVERY } else { 0 }));
    }
    periods.extend(since.map(|since| since..Micros::MAX));
    periods.retain(|period| !period.is_empty());
    periods
}

#[cfg(test)]
mod sketches {
    use kv_core::key::Key;

    use super::super::sketch::Sketch;
    use crate::history::collections::{Command, Element, Event, Outcome};
    use crate::history::{ClientId, What};

    impl Sketch {
        pub fn event(&mut self, event: Event) {
            self.record(What::Collections(event));
        }

        pub fn invoke(&mut self, key: &'static str, command: Command) {
            self.event(Event::Invoked { client: ClientId(self.client), node: 1, key: Key::bare(key), command });
        }

        pub fn complete(&mut self, outcome: Outcome) {
            self.event(Event::Completed { client: ClientId(self.client), outcome });
        }

        pub fn done(&mut self, key: &'static str, command: Command, elements: &[u32]) {
            self.invoke(key, command);
            self.complete(Outcome::Done(elements.iter().copied().map(Element).collect()));
        }

        pub fn timed_out(&mut self, key: &'static str, command: Command) {
            self.invoke(key, command);
            self.complete(Outcome::Unknown("no reply".into()));
        }

        pub fn refused(&mut self, key: &'static str, command: Command) {
            self.invoke(key, command);
            self.complete(Outcome::Refused("NOREPLICAS".into()));
        }

        pub fn added(&mut self, key: &'static str, elements: &[u32]) {
            self.done(key, Command::Add(elements.iter().copied().map(Element).collect()), elements);
        }

        pub fn listed(&mut self, key: &'static str, elements: &[u32]) {
            self.done(key, Command::Read { is_strict: true }, elements);
        }
    }
}
