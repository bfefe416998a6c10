//! The writes that make a cluster equal to a backup.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_backup::gap::describe_gaps;
use kv_backup::restore::limits::read_limits;
use kv_backup::restore::refusal;
use kv_backup::stored::StoredBackup;
use kv_cli_runtime::{CliError, CliFuture, Interrupt};
use kv_client::Client;
use kv_core::bucket::Buckets;
use kv_core::collection::patch::Segment;
use kv_core::key::Key;
use kv_core::limits::Limits;
use kv_core::version::Object;
use serde::{Deserialize, Serialize};

use super::comparison::{Action, ClusterClock, Comparison, Difference, Version};
use super::keys::{Keys, Selection};
use super::spool::Spool;
use crate::compare::are_equal;
use crate::entry::{Data, Value};
use crate::restorable::Rules;

pub struct Plan {
    pub(super) steps: Spool<Step>,
    pub buckets: Buckets,
    pub clock: ClusterClock,
    /// By bucket and action.
    pub keys: BTreeMap<(Bytes, Action), Keys>,
    /// See [`Comparison`].
    pub equal: u64,
    pub expired: u64,
}

pub struct Target<'a> {
    pub client: &'a Client,
    /// The properties that the buckets will have during the writes.
    pub buckets: Buckets,
    pub drop_siblings: bool,
}

/// A large collection has one step for each segment.
#[derive(Serialize, Deserialize)]
pub(super) struct Step {
    pub key: Key,
    pub action: Action,
    pub expected: Expected,
    /// From the backup. Empty to delete the key.
    pub entry: Bytes,
}

/// What the comparison found in the cluster.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Expected {
    Absent,
    Version {
        context: Bytes,
        expires_ms: Option<u64>,
    },
    /// A snapshot does not have the context of a large collection.
    Large {
        written_ms: u64,
        expires_ms: Option<u64>,
    },
}

impl Plan {
    /// Writes nothing. Fails unless both sides can be read completely, and the cluster can store the values.
    pub fn prepare<'a>(
        backup: &'a StoredBackup,
        selection: &'a Selection,
        target: Target<'a>,
        interrupt: &'a mut Interrupt,
    ) -> CliFuture<'a, Plan> {
        Box::pin(async move {
            let Target { client, buckets, drop_siblings } = target;
            let limits = [read_limits(client, false).await?, read_limits(client, true).await?];
            let steps = Spool::create()?;
            let mut comparison = Comparison::start(client, backup, selection).await?;
            let mut plan =
                Plan { steps, buckets, clock: comparison.clock, keys: BTreeMap::new(), equal: 0, expired: 0 };
            let add_all = async {
                while let Some(difference) = comparison.next().await? {
                    plan.add(difference, &limits, drop_siblings)?;
                }
                Ok(())
            };
            let added = interrupt.cancels(add_all).await;
            comparison.close().await;
            added?;
            if comparison.is_backup_damaged() {
                return Err(refusal(format!(
                    "{} is corrupt or truncated, so keys would be deleted by mistake. Use another backup, or restore \
                     the readable part without --replace.",
                    backup.path.display()
                )));
            }
            let gaps = comparison.cluster_gaps().iter();
            if let Some(gaps) =
                describe_gaps(gaps.filter(|gap| selection.is_affected_by(gap, plan.buckets.configured())))
            {
                return Err(refusal(format!("the cluster's snapshot {gaps}. Fix what `kv-cli status` reports.")));
            }
            plan.equal += comparison.equal;
            plan.expired = comparison.expired;
            Ok(plan)
        })
    }

    /// All keys if `action` is `None`.
    pub fn count(&self, action: Option<Action>) -> u64 {
        let selected = self.keys.iter().filter(|((_, own), _)| action.is_none_or(|action| action == *own));
        selected.map(|(_, keys)| keys.count).sum()
    }

    /// Calls `visit` for each key until it returns `false`.
    pub fn for_each(&mut self, visit: &mut dyn FnMut(&Key, Action) -> Result<bool, CliError>) -> Result<(), CliError> {
        let mut offset = 0;
        while let Some(Step { key, action, entry, .. }) = self.steps.read(&mut offset)? {
            if Segment::ends_key(&entry) && !visit(&key, action)? {
                break;
            }
        }
        Ok(())
    }

    /// `limits` are those of ordinary and of transactional buckets.
    fn add(&mut self, difference: Difference, limits: &[Limits; 2], drop_siblings: bool) -> Result<(), CliError> {
        let Difference { key, action, mut wanted, found } = difference;
        let settings = self.buckets.settings(&key.bucket);
        let rules = Rules { settings, limits: &limits[usize::from(settings.transactions)], drop_siblings };
        rules.fit(&key, &mut wanted.values).map_err(|reason| refusal(format!("{key} {reason}")))?;
        if drop_siblings && are_equal(&wanted.values, &found.values, self.clock.now_ms()) {
            self.equal += 1;
            return Ok(());
        }
        self.keys.entry((key.bucket.to_vec().into(), action)).or_default().add(&key);
        let unreadable = |error| CliError::Usage(format!("{key}: {error}"));
        let expected = Expected::of(&key, &found)?;
        let mut push = |entry| self.steps.push(&Step { key: key.clone(), action, expected: expected.clone(), entry });
        match &wanted.values[..] {
            [] => _ = push(Bytes::new())?,
            [Value { data: Data::Large(collection), expires_ms }] => {
                for segment in collection.segments(*expires_ms, false, None).map_err(unreadable)? {
                    push(segment.map_err(unreadable)?)?;
                }
            }
            _ => _ = push(wanted.entry)?,
        }
        Ok(())
    }
}

impl Expected {
    fn of(key: &Key, found: &Version) -> Result<Expected, CliError> {
        if found.values.is_empty() {
            return Ok(Expected::Absent);
        }
        if let Some(Segment { root, .. }) = Segment::decode(&found.entry) {
            return Ok(Expected::Large { written_ms: root.written_ms, expires_ms: root.expires_ms });
        }
        let object = Object::decode(&found.entry).map_err(|error| CliError::Usage(format!("{key}: {error}")))?;
        let expires_ms = object.expires_last_ms().filter(|_| object.fades());
        Ok(Expected::Version { context: object.context.encode(key), expires_ms })
    }
}
