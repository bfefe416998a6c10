//! Deletes the backups of a series that newer ones have replaced, and the remains of killed runs.
//!
//! Each deletion needs positive evidence, so whatever is unreadable or of an unknown cluster stays.

use std::collections::BTreeSet;

use kv_cli_runtime::{CliError, count, note};
use kv_core::id::ClusterId;

use super::{CLUSTER_PREFIX, Member, PIN_PREFIX, Series, State, cluster_marker, delete, parse_name, timestamp};
use crate::losses::LossIds;
use crate::manifest::Manifest;
use crate::metadata::METADATA;

/// An unfinished backup without a new file for this long has been killed.
pub(super) const ABANDONED_AFTER_MS: u64 = 3_600_000;

pub struct Retention {
    /// The number of complete backups.
    pub keep: usize,
    /// The lowest number of replicas of any bucket.
    pub replicas_min: usize,
    /// The backups from before any of these stay.
    pub losses: LossIds,
}

impl Series {
    /// Deletes the backups before the complete ones that end with `own`, unless they are still needed. Returns their
    /// names.
    pub async fn prune(&self, own: &str, retention: Retention) -> Result<Vec<String>, CliError> {
        let Some((_, mut successor)) = self.complete().find(|(name, _)| *name == own) else { return Ok(vec![]) };
        let mut pruned = vec![];
        let mut needed = BTreeSet::new();
        let mut kept = 0;
        let mut before_loss = 0u64;
        for (position, member) in self.members.iter().enumerate().rev() {
            let name = member.name.as_str();
            if kept >= retention.keep && !needed.contains(name) && !matches!(member.state, State::Unfinished) {
                if member.manifest().is_some_and(|manifest| !retention.losses.is_subset(&manifest.losses)) {
                    before_loss += 1;
                } else if let Some(reason) = member.reason_to_keep(successor, &retention) {
                    note(format_args!(
                        "warning: {name} is not pruned, because {reason}; delete it when you no longer need it"
                    ));
                } else {
                    delete(&self.place.child(name), &member.files).await?;
                    pruned.push(name.into());
                    continue;
                }
            }
            needed.extend(self.bases_of(position));
            if let Some(manifest) = member.complete().filter(|manifest| manifest.cluster_id == successor.cluster_id)
                && (kept > 0 || name == own)
            {
                kept += 1;
                successor = manifest;
            }
        }
        if before_loss > 0 {
            note(format_args!(
                "warning: not pruning {} from before a possible data loss. Restore any missing keys, then dismiss the \
                 loss with the command that `kv-cli cluster status` names",
                count(before_loss, "backup")
            ));
        }
        Ok(pruned)
    }

    pub async fn delete_abandoned(&self, cluster: ClusterId, now_ms: u64) -> Result<(), CliError> {
        for (position, member) in self.members.iter().enumerate() {
            if self.is_abandoned(position, cluster, now_ms.saturating_sub(ABANDONED_AFTER_MS)) {
                delete(&self.place.child(&member.name), &member.files).await?;
            }
        }
        Ok(())
    }

    fn is_abandoned(&self, position: usize, cluster: ClusterId, limit_ms: u64) -> bool {
        let member = &self.members[position];
        if !matches!(member.state, State::Unfinished) {
            return false;
        }
        let Some(modified_ms) = member.files.values().map(|file| file.modified_ms).max() else {
            return parse_name(&member.name).is_some_and(|(_, began)| *began < *timestamp(limit_ms));
        };
        let (older, newer) = self.members.split_at(position);
        let is_own = match member.files.keys().find(|name| name.starts_with(CLUSTER_PREFIX)) {
            Some(marker) => marker.starts_with(&cluster_marker(cluster)),
            // Release 0.1.4 wrote no marker, but refused to continue the series of another cluster.
            None => older.iter().rev().find_map(Member::complete).is_some_and(|last| last.cluster_id == cluster),
        };
        // The metadata follows all keys, so this may be a whole backup that has lost only its manifest.
        let may_be_needed = member.files.keys().any(|name| name.starts_with(METADATA))
            && newer.iter().all(|newer| newer.complete().is_none_or(|manifest| !manifest.losses.is_empty()));
        let is_base = (position..self.members.len()).any(|newer| self.bases_of(newer).contains(&member.name.as_str()));
        modified_ms < limit_ms && is_own && !may_be_needed && !is_base
    }

    /// The backups that a member may depend on.
    fn bases_of(&self, position: usize) -> Vec<&str> {
        let member = &self.members[position];
        if matches!(member.state, State::Unreadable(_)) && member.files.is_empty() {
            let is_full = |older: &&Member| older.complete().is_some_and(|manifest| manifest.base().is_none());
            return Vec::from_iter(self.members[..position].iter().rfind(is_full).map(|full| full.name.as_str()));
        }
        let pins = member.files.keys().filter_map(|name| name.strip_prefix(PIN_PREFIX));
        // A copy of the series may lack the pins, which are empty files.
        pins.chain(member.manifest().and_then(Manifest::base)).collect()
    }
}

impl Member {
    /// `successor` is the next complete backup that stays.
    fn reason_to_keep(&self, successor: &Manifest, retention: &Retention) -> Option<&'static str> {
        let Some(manifest) = self.manifest() else { return Some("it cannot be read") };
        if manifest.cluster_id != successor.cluster_id {
            return Some("it belongs to another cluster");
        }
        // A cluster that has lost every replica of some keys still gives complete backups of the rest.
        let departed = manifest.nodes.iter().filter(|old| {
            !successor.missing.contains(&old.node) && successor.nodes.iter().all(|new| new.store != old.store)
        });
        let departed = departed.count();
        // The manifest does not name the stores of the nodes that it skipped, so they may have left too.
        (departed > 0 && departed + manifest.missing.len() >= retention.replicas_min)
            .then_some("stores that may have had all replicas of some keys have since left the cluster")
    }
}
