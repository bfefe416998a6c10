//! The feature gate of the values and messages that older releases cannot decode.
//!
//! A node enables a [`Feature`] once each of its peers has completed a handshake with a release that supports it, or
//! once a peer reports that. The decision is stored and final. From then on the node has no data link with an older
//! release, and does not let one join.
//!
//! Every connected peer decodes the messages of [`PEER_VERSION_MIN`](kv_wire::release::PEER_VERSION_MIN), so those need
//! no gate. Stored formats still do: an older release may reopen the store until every member has been upgraded.
//! From then on it must not, so the disk writer raises the data directory's [format](Feature::directory_format) before
//! it stores anything else.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::time::Duration;

use kv_storage::{Batch, Engine, Space, StorageError};
use kv_wire::handshake::{
    VERSION_6, VERSION_7, VERSION_8, VERSION_9, VERSION_10, VERSION_OF_COLLECTIONS, VERSION_OF_STREAMS,
};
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
    Collections = VERSION_OF_COLLECTIONS,
    /// Also field TTLs.
    Streams = VERSION_OF_STREAMS,
    /// The stored encodings that release 0.1.4 adds.
    Version6 = VERSION_6,
    /// The messages and stored encodings that release 0.1.5 adds.
    Version7 = VERSION_7,
    /// Those that release 0.1.6 adds.
    Version8 = VERSION_8,
    /// Those that release 0.1.7 adds.
    Version9 = VERSION_9,
    /// Those that release 0.1.8 adds.
    Version10 = VERSION_10,
}

impl Feature {
    const ALL: [Feature; 7] = [
        Feature::Collections,
        Feature::Streams,
        Feature::Version6,
        Feature::Version7,
        Feature::Version8,
        Feature::Version9,
        Feature::Version10,
    ];

    /// The newest feature of a protocol version.
    pub fn of(version: u16) -> Option<Feature> {
        Feature::ALL.into_iter().rfind(|feature| *feature as u16 <= version)
    }

    pub fn announcement(self) -> PeerRequest {
        match self {
            Feature::Collections => PeerRequest::EnableCollections,
            Feature::Streams => PeerRequest::EnableStreams,
            Feature::Version6 => PeerRequest::EnableVersion6,
            Feature::Version7 => PeerRequest::EnableVersion7,
            Feature::Version8 => PeerRequest::EnableVersion8,
            Feature::Version9 => PeerRequest::EnableVersion9,
            Feature::Version10 => PeerRequest::EnableVersion10,
        }
    }

    /// The format of a data directory that may have this feature's records. The previous release must not know it.
    fn directory_format(self) -> u64 {
        match self {
            Feature::Collections | Feature::Streams => 3,
            // Releases 0.1.5 and 0.1.6 added records without a new format, and refuse any later one.
            Feature::Version6 | Feature::Version7 | Feature::Version8 => 4,
            Feature::Version9 => 5,
            Feature::Version10 => 6,
        }
    }

    /// In [`Space::Meta`].
    fn key(self) -> &'static [u8] {
        match self {
            Feature::Collections => b"collections-enabled",
            Feature::Streams => b"streams-enabled",
            Feature::Version6 => b"version-6-enabled",
            Feature::Version7 => b"version-7-enabled",
            Feature::Version8 => b"version-8-enabled",
            Feature::Version9 => b"version-9-enabled",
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
    /// The number of the newest enabled feature, or zero.
    version: AtomicU16,
    /// The same, when the node started.
    version_at_start: u16,
    is_unsaved: AtomicBool,
    changes: watch::Sender<Option<Feature>>,
    started: Moment,
    /// When the node first connected to a peer.
    first_link: OnceLock<Moment>,
}

impl FeatureGate {
    pub fn load(engine: &dyn Engine) -> Result<FeatureGate, StorageError> {
        let mut version = 0;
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
            started: now(),
            first_link: OnceLock::new(),
        })
    }

    pub fn newest(&self) -> Option<Feature> {
        Feature::of(self.version.load(Ordering::Relaxed))
    }

    pub fn allows(&self, feature: Feature) -> bool {
        self.version.load(Ordering::Relaxed) >= feature as u16
    }

    pub fn allowed_at_start(&self, feature: Feature) -> bool {
        self.version_at_start >= feature as u16
    }

    /// The lowest format of a data directory that may store what is enabled, or zero.
    pub(crate) fn directory_format(&self) -> u64 {
        self.newest().map_or(0, Feature::directory_format)
    }

    /// Whether collections are enabled.
    pub fn is_enabled(&self) -> bool {
        self.allows(Feature::Collections)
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

    /// Resolves when the feature is enabled.
    pub(crate) fn until(&self, feature: Feature) -> impl Future<Output = ()> + use<> {
        let mut changes = self.changes.subscribe();
        async move {
            if changes.wait_for(|newest| newest.is_some_and(|newest| newest as u16 >= feature as u16)).await.is_err() {
                std::future::pending().await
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

    /// Gives a node that has just started the time to connect to its peers.
    pub async fn settled(&self) {
        while !self.is_enabled() && self.started.elapsed() < STARTUP_TIME {
            tokio::time::sleep(POLL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_wire::handshake::VERSIONS;

    use super::*;

    #[test]
    fn each_new_protocol_version_has_a_feature_with_a_new_directory_format() {
        let newest = Feature::ALL[Feature::ALL.len() - 1];
        assert_eq!(newest as u16, VERSIONS.1);
        assert_eq!(newest.directory_format(), kv_storage::FORMAT_MAX);
        for pair in Feature::ALL.windows(2).filter(|pair| pair[1] as u16 >= VERSION_9) {
            assert!(pair[0].directory_format() < pair[1].directory_format(), "{:?} needs a new format", pair[1]);
        }
    }
}
