//! Draws the one-sided and partial faults of a node's links.

use kv_simulated_net::LinkFault;
use rand::RngExt;
use rand::rngs::StdRng;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NetworkFault {
    Drop,
    BlockIncoming,
    BlockOutgoing,
    BlockNewIncoming,
    UnknownName,
    SmallMtu,
    Flapping,
}

/// The faults from a node to its peer, and back.
#[derive(Clone, Copy, Debug)]
pub struct Directions {
    pub outgoing: Option<LinkFault>,
    pub incoming: Option<LinkFault>,
}

impl NetworkFault {
    pub const ALL: [NetworkFault; 7] = [
        NetworkFault::Drop,
        NetworkFault::BlockIncoming,
        NetworkFault::BlockOutgoing,
        NetworkFault::BlockNewIncoming,
        NetworkFault::UnknownName,
        NetworkFault::SmallMtu,
        NetworkFault::Flapping,
    ];

    pub fn draw(self, rng: &mut StdRng) -> Directions {
        let incoming = |fault| Directions { outgoing: None, incoming: Some(fault) };
        let outgoing = |fault| Directions { outgoing: Some(fault), incoming: None };
        let both = |fault| Directions { outgoing: Some(fault), incoming: Some(fault) };
        match self {
            NetworkFault::Drop => both(LinkFault::Drop),
            NetworkFault::BlockIncoming => incoming(LinkFault::Firewall),
            NetworkFault::BlockOutgoing => outgoing(LinkFault::Firewall),
            NetworkFault::BlockNewIncoming => incoming(LinkFault::StatefulFirewall),
            NetworkFault::UnknownName => [incoming, outgoing][rng.random_range(0..2)](LinkFault::UnknownName),
            NetworkFault::SmallMtu => [incoming, outgoing, both][rng.random_range(0..3)](LinkFault::SmallMtu),
            NetworkFault::Flapping => {
                both(LinkFault::Flapping { up_ms: rng.random_range(200..5000), down_ms: rng.random_range(200..4000) })
            }
        }
    }
}
