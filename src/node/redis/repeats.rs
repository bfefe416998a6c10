//! The `FUNCTION` commands that a Cluster client may be about to repeat on this node.
//!
//! Such a client sends `FUNCTION LOAD` and `FUNCTION DELETE` to every primary, but the libraries belong to the whole
//! cluster, so only the first would succeed. A node therefore announces a command's digest before it makes the change,
//! and each peer then accepts one repetition.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use kv_core::sync::lock;
use kv_wire::peer::PeerRequest;

use crate::NodeHandle;
use crate::runtime::env::{Moment, now};

const AGE_MAX: Duration = Duration::from_secs(10);
/// Beyond this, the oldest announcement is forgotten.
const COUNT_MAX: usize = 1024;
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct ExpectedRepeats(Mutex<VecDeque<(u64, Moment)>>);

impl ExpectedRepeats {
    pub(crate) fn insert(&self, digest: u64) {
        let mut all = lock(&self.0);
        all.push_front((digest, now()));
        all.truncate(COUNT_MAX);
    }

    pub fn contains(&self, digest: u64) -> bool {
        lock(&self.0).iter().any(|(known, announced)| *known == digest && announced.elapsed() < AGE_MAX)
    }

    pub fn remove(&self, digest: u64) {
        lock(&self.0).retain(|(known, _)| *known != digest);
    }
}

impl NodeHandle {
    pub async fn announce_repeat(&self, digest: u64) {
        if !self.has_single_primary() {
            self.request_peers(0, None, PeerRequest::ExpectRepeat { digest }, ANNOUNCE_TIMEOUT).await;
        }
    }
}
