//! Judges the connections between a node and one peer that is still running.
//!
//! A link is trusted if both nodes can connect to each other, and it does not keep breaking. A peer that is simply
//! down has no [`LinkFault`].

use serde::{Deserialize, Serialize};

/// The two directions fail and return up to three seconds apart.
const ONE_WAY_ROUNDS: u32 = 4;
/// A link flaps after two breaks or six shorter silences, unless it was stable for [`STABLE_ROUNDS`] in between.
const BREAK_WEIGHT: u32 = 3;
const FLAPPING_WEIGHT: u32 = 6;
const STABLE_ROUNDS: u32 = 30;
/// It must then work for this long, and longer than it has between two interruptions: by a margin at first, and twice
/// as long if it fails again meanwhile.
const PROBATION_ROUNDS: u32 = 20;
const MARGIN_ROUNDS: u32 = 3;
/// Longer than the default backoff between a peer's attempts to connect.
const CONTACT_ROUNDS: u32 = 4;

/// What a node has seen of a peer in one round, besides its round trips.
#[derive(Clone, Copy, Default, Debug)]
pub struct LinkSample {
    /// Whether a link that the peer has opened works.
    pub has_incoming: bool,
    /// Whether the peer has completed a handshake.
    pub has_connected: bool,
    pub has_restarted: bool,
    /// Whether this node cannot connect to the peer's replica of the coordination service.
    pub lacks_coordination_link: bool,
    pub breaks: u32,
    pub silences: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LinkFault {
    /// This node cannot connect to the peer.
    Outgoing,
    /// The peer cannot connect to this node.
    Incoming,
    /// Only handshakes pass, as with a small MTU.
    Both,
    Flapping,
}

#[derive(Default)]
pub(super) struct LinkHistory {
    /// The rounds for which the last handshake still shows that the peer runs.
    contact_rounds: u32,
    silent_rounds: u32,
    one_way_rounds: u32,
    is_confirmed: bool,
    weight: u32,
    /// The rounds in which the link has worked since its last interruption.
    stable_rounds: u32,
    probation_rounds: u32,
}

impl LinkHistory {
    pub fn record(&mut self, sample: LinkSample, is_reachable: bool) -> Option<LinkFault> {
        if sample.has_restarted {
            *self = LinkHistory::default();
        } else {
            self.count_interruptions(sample, is_reachable);
        }
        self.contact_rounds = if sample.has_connected { CONTACT_ROUNDS } else { self.contact_rounds.saturating_sub(1) };
        let is_running = is_reachable || sample.has_incoming || self.contact_rounds > 0;
        self.silent_rounds = if is_running { 0 } else { self.silent_rounds.saturating_add(1) };
        let current = match (is_reachable && !sample.lacks_coordination_link, sample.has_incoming) {
            (true, true) => None,
            (true, false) => Some(LinkFault::Incoming),
            (false, true) => Some(LinkFault::Outgoing),
            (false, false) => is_running.then_some(LinkFault::Both),
        };
        self.one_way_rounds = current.map_or(0, |_| self.one_way_rounds.saturating_add(1));
        // An earlier handshake only prolongs a verdict, because the peer may have died since.
        let has_evidence = is_reachable || sample.has_incoming || sample.has_connected;
        self.is_confirmed = self.one_way_rounds >= ONE_WAY_ROUNDS && (has_evidence || self.is_confirmed);
        let is_flapping = self.weight >= FLAPPING_WEIGHT && self.silent_rounds < PROBATION_ROUNDS;
        current.filter(|_| self.is_confirmed).or(is_flapping.then_some(LinkFault::Flapping))
    }

    fn count_interruptions(&mut self, sample: LinkSample, is_reachable: bool) {
        let added = BREAK_WEIGHT * sample.breaks + sample.silences;
        if added > 0 {
            let margin = if self.weight >= FLAPPING_WEIGHT { self.stable_rounds } else { MARGIN_ROUNDS };
            let earlier = if self.weight == 0 { 0 } else { self.probation_rounds.max(self.stable_rounds + margin) };
            self.probation_rounds = earlier.clamp(PROBATION_ROUNDS, 4 * STABLE_ROUNDS);
            self.weight = FLAPPING_WEIGHT.min(self.weight + added);
            self.stable_rounds = 0;
        } else if is_reachable && self.weight > 0 {
            self.stable_rounds += 1;
            let needed = if self.weight >= FLAPPING_WEIGHT { self.probation_rounds } else { STABLE_ROUNDS };
            if self.stable_rounds >= needed {
                self.weight = 0;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdicts on an unreachable peer that completes handshakes in the given rounds.
    fn verdicts(handshake_rounds: &[u32]) -> Vec<Option<LinkFault>> {
        let mut history = LinkHistory::default();
        let sample = |round| LinkSample { has_connected: handshake_rounds.contains(&round), ..LinkSample::default() };
        (0..12).map(|round| history.record(sample(round), false)).collect()
    }

    #[test]
    fn a_peer_that_dies_right_after_it_connected_is_down() {
        assert_eq!(verdicts(&[0]), [None; 12]);
        assert_eq!(verdicts(&[3, 4, 5]), [None; 12]);
    }

    #[test]
    fn a_peer_that_keeps_completing_only_handshakes_is_blocked() {
        assert_eq!(verdicts(&[0, 3, 6, 9])[3..], [Some(LinkFault::Both); 9]);
    }
}
