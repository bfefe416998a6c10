//! The encoding of a [`ReplicaChoice`] in [`Options::n`]. A node before release 0.1.3 refuses the reserved values.

use crate::bucket::Locality;
use crate::request::{Options, ReplicaChoice};

const CLUSTER: u8 = 253;
const ZONE: u8 = 254;

impl Options {
    #[inline]
    pub fn replicas(&self) -> ReplicaChoice {
        match self.n {
            None => ReplicaChoice::Bucket,
            Some(CLUSTER) => ReplicaChoice::Within(Locality::Cluster),
            Some(ZONE) => ReplicaChoice::Within(Locality::Zone),
            Some(n) => ReplicaChoice::First(n),
        }
    }

    /// A number of primaries that is reserved becomes 255, so that it is still refused.
    pub fn set_replicas(&mut self, choice: ReplicaChoice) {
        self.n = match choice {
            ReplicaChoice::Bucket => None,
            ReplicaChoice::Within(Locality::Cluster) => Some(CLUSTER),
            ReplicaChoice::Within(Locality::Zone) => Some(ZONE),
            ReplicaChoice::First(CLUSTER | ZONE) => Some(u8::MAX),
            ReplicaChoice::First(n) => Some(n),
        };
    }

    pub fn set_n(&mut self, n: u8) {
        self.set_replicas(ReplicaChoice::First(n));
    }

    /// Overrides the bucket's `locality`. This replaces any `n`, and setting `n` replaces it.
    pub fn set_locality(&mut self, locality: Locality) {
        self.set_replicas(ReplicaChoice::Within(locality));
    }

    #[inline]
    pub fn locality(&self) -> Option<Locality> {
        if let ReplicaChoice::Within(locality) = self.replicas() { Some(locality) } else { None }
    }

    /// Removes the override, so that `n` is a number of primaries.
    #[inline]
    pub fn take_locality(&mut self) -> Option<Locality> {
        self.locality().inspect(|_| self.n = None)
    }
}
