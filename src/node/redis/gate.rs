//! The feature gate of the values and messages that older releases cannot decode.
//!
//! A node enables a [`Feature`] once each of its peers has completed a handshake with a release that supports it, or
//! once a peer reports that. The decision is stored and final. From then on the node has no data link with an older
//! release, and does not let one join.
//!
//! Every connected peer decodes the messages and formats of [`PEER_VERSION_MIN`], so those need no gate. The previous
//! release may reopen the store until every member has been upgraded. From then on it must not, so the disk writer
//! raises the data directory's [format](FeatureGate::directory_format) before it stores anything else.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::time::Duration;

use kv_storage::{Batch, Engine, Space, StorageError};
use kv_wire::handshake::{PEER_VERSION_MIN, VERSION_10};
use kv_wire::peer::PeerRequest;
use tokio::sync::watch;

use crate::runtime::env::{Moment, now};
use crate::store::disk::Disk;

/// How long a new node may need to reach all its peers.
const STARTUP_TIME: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(20);

/// Each includes the earlier ones. The number is the protocol version that it needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u16)]
pub enum Feature {
    /// The messages and stored encodings that release 0.1.8 adds.
    Version10 = VERSION_10,
}

impl Feature {
    const ALL: [Feature; 1] = [Feature::Version10];

    /// The newest feature of a protocol version.
    pub fn of(version: u16) -> Option<Feature> {
        Feature::ALL.into_iter().rfind(|feature| *feature as u16 <= version)
    }

    /// In [`Space::Meta`].
    fn key(self) -> &'static [u8] {
        match self {
            Feature::Version10 => b"version-10-enabled",
        }
    }

    fn save(self, batch: &mut Batch) {
        batch.put(Space::Meta, self.key(), &b"1"[..]);
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "an older node cannot read the formats that this cluster enabled when all its members ran a newer release: upgrade \
     that node to release {}",
    env!("CARGO_PKG_VERSION")
)]
pub struct PeerLacksFeature;

impl From<PeerLacksFeature> for io::Error {
    fn from(error: PeerLacksFeature) -> io::Error {
        io::Error::new(io::ErrorKind::Unsupported, error)
    }
}

pub struct FeatureGate {
    /// The protocol version that every member is known to have.
    version: AtomicU16,
    /// The same, when the node started.
    version_at_start: u16,
    is_unsaved: AtomicBool,
    changes: watch::Sender<Option<Feature>>,
    /// When the node first connected to a peer.
    first_link: OnceLock<Moment>,
}

impl FeatureGate {
    pub fn load(engine: &dyn Engine) -> Result<FeatureGate, StorageError> {
        let mut version = PEER_VERSION_MIN;
        for feature in Feature::ALL {
            match engine.get(Space::Meta, feature.key()) {
                Ok(Some(_)) => version = feature as u16,
                // Any peer restores a corrupt record.
                Ok(None) | Err(StorageError::Corrupt { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        let changes = watch::Sender::new(Feature::of(version));
        Ok(FeatureGate {
            version: version.into(),
            version_at_start: version,
            is_unsaved: false.into(),
            changes,
            first_link: OnceLock::new(),
        })
    }

    fn newest(&self) -> Option<Feature> {
        Feature::of(self.version.load(Ordering::Relaxed))
    }

    pub fn allows(&self, feature: Feature) -> bool {
        self.version.load(Ordering::Relaxed) >= feature as u16
    }

    pub fn allowed_at_start(&self, feature: Feature) -> bool {
        self.version_at_start >= feature as u16
    }

    /// The lowest format of a data directory that may store what is enabled. A release that cannot read those records
    /// must not know it.
    pub(crate) fn directory_format(&self) -> u64 {
        match self.newest() {
            None => 5,
            Some(Feature::Version10) => 6,
        }
    }

    /// What to tell each peer. A node of the previous release has a gate too, which may still be closed because that
    /// node is new or has an older peer. It must open before that node passes this node's data on.
    pub(crate) fn announcement(&self) -> PeerRequest {
        match self.newest() {
            None => PeerRequest::EnableVersion9,
            Some(Feature::Version10) => PeerRequest::EnableVersion10,
        }
    }

    /// Checks that a node with this protocol version can decode every value.
    pub fn check_peer(&self, version: u16) -> Result<(), PeerLacksFeature> {
        if version < self.version.load(Ordering::Relaxed) { Err(PeerLacksFeature) } else { Ok(()) }
    }

    /// Returns whether that is news.
    pub fn enable(&self, feature: Feature) -> bool {
        let is_news = self.version.fetch_max(feature as u16, Ordering::Relaxed) < feature as u16;
        if is_news {
            self.is_unsaved.store(true, Ordering::Release);
            self.changes.send_modify(|newest| *newest = self.newest());
        }
        is_news
    }

    /// Adds the decision to a batch, once.
    pub fn save(&self, batch: &mut Batch) {
        if self.is_unsaved.load(Ordering::Relaxed)
            && self.is_unsaved.swap(false, Ordering::Acquire)
            && let Some(feature) = self.newest()
        {
            feature.save(batch);
        }
    }

    /// Stores each decision without waiting for a write, which this node may never receive.
    pub(crate) fn save_eagerly(&self, disk: Disk) -> impl Future<Output = ()> + use<> {
        let mut changes = self.changes.subscribe();
        async move {
            while changes.changed().await.is_ok() {
                let Some(feature) = *changes.borrow_and_update() else { continue };
                let mut batch = Batch::default();
                feature.save(&mut batch);
                if let Ok(Ok(())) = disk.submit_awaited(batch).await {
                    log::info!("enabled the features of protocol version {}: every member supports it", feature as u16);
                }
            }
        }
    }

    pub(crate) fn record_link(&self) {
        self.first_link.get_or_init(now);
    }

    /// Whether the cluster has enabled the feature, which a new store learns only from its peers. `None` if the node
    /// reaches none of them.
    pub async fn await_decision(&self, feature: Feature) -> Option<bool> {
        let began = now();
        while !self.allows(feature) {
            match self.first_link.get() {
                Some(linked) if linked.elapsed() >= STARTUP_TIME => return Some(false),
                None if began.elapsed() >= STARTUP_TIME => return None,
                _ => tokio::time::sleep(POLL).await,
            }
        }
        Some(true)
    }
}

#[cfg(test)]
mod tests {
    use kv_storage::memory::MemoryDisk;
    use kv_wire::handshake::VERSIONS;

    use super::*;

    #[test]
    fn the_newest_protocol_version_has_a_feature_with_a_new_directory_format() {
        let gate = FeatureGate::load(&MemoryDisk::new().open()).unwrap();
        let previous_format = gate.directory_format();
        assert!(gate.enable(Feature::of(VERSIONS.1).unwrap()));
        assert!(gate.check_peer(VERSIONS.1 - 1).is_err());
        assert!(previous_format < gate.directory_format());
        assert_eq!(gate.directory_format(), kv_storage::FORMAT_MAX);
    }
}
