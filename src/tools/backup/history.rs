//! A cluster's record of the restores into it.
//!
//! Users and znodes leave no tombstones, so a missing one may have been removed on purpose. They are therefore restored
//! only once from each cluster, which this record ensures.
//!
//! The record and the users cannot be written atomically. A restore first records the version that its write will give
//! the users, far above the current one. It is complete once the users have reached that version, so a later restore
//! can tell whether the write happened even if the users have changed since.

use std::collections::{BTreeMap, BTreeSet};

use kv_core::access::Users;
use kv_core::id::ClusterId;
use serde::{Deserialize, Serialize};

pub const HISTORY: &str = "/kv/restores";
/// How far a restore advances the version of the users.
pub const VERSION_STEP: u64 = 1_000_000;

#[derive(Default, Serialize, Deserialize)]
pub struct History {
    /// Each source cluster, with the version of the users at which its restore is complete.
    sources: BTreeMap<ClusterId, u64>,
    /// The checksum of the metadata that was restored last, and how many of its znodes are done.
    pub checkpoint: Option<(String, usize)>,
    /// The sources whose restored backup may have lacked znodes. One later backup that has all of them adds those.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lacking_znodes: BTreeSet<ClusterId>,
}

impl History {
    /// The clusters whose metadata has been restored.
    pub fn completed(&self, users: &Users) -> BTreeSet<ClusterId> {
        self.sources.iter().filter(|(_, version)| **version <= users.version).map(|(source, _)| *source).collect()
    }

    /// Records that the restore from `sources` is complete once the users have advanced from `current` to `version`.
    pub fn complete_at(&mut self, sources: &BTreeSet<ClusterId>, current: &Users, version: u64) {
        let pending = sources - &self.completed(current);
        self.sources.extend(pending.into_iter().map(|source| (source, version)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users(version: u64) -> Users {
        let mut users = Users::default();
        users.version = version;
        users
    }

    #[test]
    fn only_the_restores_own_write_completes_it() {
        let mut history = History::default();
        let sources = BTreeSet::from([ClusterId(7)]);
        history.complete_at(&sources, &users(3), 3 + VERSION_STEP);
        let mut history: History = serde_json::from_slice(&serde_json::to_vec(&history).unwrap()).unwrap();
        assert!(history.completed(&users(50)).is_empty(), "other changes followed an interruption");
        let restored = users(4 + VERSION_STEP);
        assert_eq!(history.completed(&restored), sources);
        history.complete_at(&sources, &restored, restored.version + VERSION_STEP);
        assert_eq!(history.completed(&restored), sources, "an interrupted overwrite does not reopen it");
    }
}
