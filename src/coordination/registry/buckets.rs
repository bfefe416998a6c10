//! Reading and updating bucket properties.
//!
//! The `default` bucket always exists, and applies to bare keys and to buckets without their own properties. A bucket
//! copies its unspecified properties from `default` when it is first configured, and does not follow later changes.
//! The properties `transactions`, `leader_zone`, `max_bytes` and `eviction` are never inherited.

use std::collections::BTreeMap;

use kv_core::bucket::{BlindWrite, Bucket, CollectionMode, Conflict, OnSiblings, QuorumSize};
use kv_core::group::{GroupSpec, Phase};
use kv_core::key::DEFAULT_BUCKET;
use kv_core::limits::Limits;
use kv_core::policy::BucketPolicy;

use super::access::{self, Attempts, WriteOutcome};
use super::error::Error;
use super::paths;
use super::records::{BucketRecord, ClusterRecord, Rest, RingRecord};
use crate::api::Session;
use crate::tree::CreateMode;

/// A partial update of a [`Bucket`]. `None` keeps the current value.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BucketChanges {
    /// `Some(None)` selects the cluster's replication factor.
    pub n: Option<Option<u8>>,
    pub r: Option<QuorumSize>,
    pub w: Option<QuorumSize>,
    pub pr: Option<QuorumSize>,
    pub pw: Option<QuorumSize>,
    pub sloppy: Option<bool>,
    pub notfound_ok: Option<bool>,
    pub basic_quorum: Option<bool>,
    pub conflict: Option<Conflict>,
    pub blind_write: Option<BlindWrite>,
    pub resp_siblings: Option<OnSiblings>,
    pub collections: Option<CollectionMode>,
}

impl BucketChanges {
    /// Parses and adds one change, such as `n` and `3`. `n` also accepts `default`, the cluster's replication factor.
    ///
    /// # Errors
    /// [`Error::Invalid`], with the accepted values.
    pub fn add(&mut self, property: &str, value: &str) -> Result<(), Error> {
        let wrong = |expected: &str| Error::Invalid {
            reason: format!("invalid value '{value}' for {property}: expected {expected}"),
        };
        let size = || value.parse::<QuorumSize>().map_err(|_| wrong("a number from 0 to 255, or one, quorum or all"));
        let flag = || value.parse::<bool>().map_err(|_| wrong("true or false"));
        match property {
            "n" if value == "default" => self.n = Some(None),
            "n" => match value.parse() {
                Ok(n) if n > 0 => self.n = Some(Some(n)),
                _ => return Err(wrong("a number from 1 to 255, or default")),
            },
            "r" => self.r = Some(size()?),
            "w" => self.w = Some(size()?),
            "pr" => self.pr = Some(size()?),
            "pw" => self.pw = Some(size()?),
            "sloppy" => self.sloppy = Some(flag()?),
            "notfound_ok" => self.notfound_ok = Some(flag()?),
            "basic_quorum" => self.basic_quorum = Some(flag()?),
            "conflict" => {
                self.conflict = Some(match value {
                    "siblings" => Conflict::Siblings,
                    "lww" => Conflict::Lww,
                    _ => return Err(wrong("siblings or lww")),
                });
            }
            "blind_write" => {
                self.blind_write = Some(match value {
                    "supersede" => BlindWrite::Supersede,
                    "sibling" => BlindWrite::Sibling,
                    _ => return Err(wrong("supersede or sibling")),
                });
            }
            "resp_siblings" => {
                self.resp_siblings = Some(match value {
                    "error" => OnSiblings::Error,
                    "newest" => OnSiblings::Newest,
                    _ => return Err(wrong("error or newest")),
                });
            }
            "collections" => {
                self.collections = Some(match value {
                    "atomic" => CollectionMode::Atomic,
                    "merge" => CollectionMode::Merge,
                    _ => return Err(wrong("atomic or merge")),
                });
            }
            _ => {
                let all = [all_properties(&Bucket::default()), BucketPolicy::default().properties()].concat();
                let names = Vec::from_iter(all.into_iter().map(|(name, _)| name)).join(", ");
                return Err(Error::Invalid {
                    reason: format!("unknown bucket property '{property}': expected one of {names}, transactions"),
                });
            }
        }
        Ok(())
    }

    pub fn apply(&self, to: &Bucket) -> Bucket {
        Bucket {
            n: self.n.unwrap_or(to.n),
            r: self.r.unwrap_or(to.r),
            w: self.w.unwrap_or(to.w),
            pr: self.pr.unwrap_or(to.pr),
            pw: self.pw.unwrap_or(to.pw),
            sloppy: self.sloppy.unwrap_or(to.sloppy),
            notfound_ok: self.notfound_ok.unwrap_or(to.notfound_ok),
            basic_quorum: self.basic_quorum.unwrap_or(to.basic_quorum),
            conflict: self.conflict.unwrap_or(to.conflict),
            blind_write: self.blind_write.unwrap_or(to.blind_write),
            resp_siblings: self.resp_siblings.unwrap_or(to.resp_siblings),
            collections: self.collections.unwrap_or(to.collections),
        }
    }
}

/// A bucket's properties as names and values, in the syntax that [`BucketChanges::add`] accepts.
pub fn all_properties(bucket: &Bucket) -> Vec<(&'static str, String)> {
    let collections = match bucket.collections {
        CollectionMode::Atomic => "atomic",
        CollectionMode::Merge => "merge",
    };
    properties(bucket).into_iter().chain([("collections", collections.into())]).collect()
}

/// Those of [`all_properties`] that the nodes of every release accept.
pub fn properties(bucket: &Bucket) -> [(&'static str, String); 11] {
    let bucket = bucket.with_transactions(false);
    let conflict = match bucket.conflict {
        Conflict::Siblings => "siblings",
        Conflict::Lww => "lww",
    };
    let blind_write = match bucket.blind_write {
        BlindWrite::Supersede => "supersede",
        BlindWrite::Sibling => "sibling",
    };
    let resp_siblings = match bucket.resp_siblings {
        OnSiblings::Error => "error",
        OnSiblings::Newest => "newest",
    };
    [
        ("n", bucket.n.map_or("default".into(), |n| n.to_string())),
        ("r", bucket.r.to_string()),
        ("w", bucket.w.to_string()),
        ("pr", bucket.pr.to_string()),
        ("pw", bucket.pw.to_string()),
        ("sloppy", bucket.sloppy.to_string()),
        ("notfound_ok", bucket.notfound_ok.to_string()),
        ("basic_quorum", bucket.basic_quorum.to_string()),
        ("conflict", conflict.into()),
        ("blind_write", blind_write.into()),
        ("resp_siblings", resp_siblings.into()),
    ]
}

/// The properties that differ, each as its name and the two values.
pub(super) fn differences(one: &Bucket, other: &Bucket) -> Vec<(&'static str, String, String)> {
    let all = |bucket: &Bucket| {
        all_properties(bucket).into_iter().chain([("transactions", bucket.is_transactional().to_string())])
    };
    let both = all(one).zip(all(other));
    both.filter(|(one, other)| one.1 != other.1).map(|((name, one), (_, other))| (name, one, other)).collect()
}

/// Validates a bucket's name and quorums against the replication factor.
pub(super) fn check(name: &str, bucket: &Bucket, replication: u8) -> Result<(), Error> {
    let refuse = |reason: String| Err(Error::Invalid { reason: format!("bucket '{name}': {reason}") });
    let limit = Limits::default().bucket_bytes_max;
    if name.is_empty() || name.len() > limit as usize {
        return refuse(format!("the name must be 1 to {limit} bytes long"));
    }
    if bucket.is_transactional() && bucket.collections == CollectionMode::Merge {
        return refuse("transactions=true needs collections=atomic".into());
    }
    let bucket = bucket.with_transactions(false);
    let n = bucket.n.unwrap_or(replication);
    if n > replication {
        return refuse(format!("n is {n}, but the cluster's replication factor is {replication}"));
    }
    for (what, size, owners_what, owners) in [("r", bucket.r, "pr", bucket.pr), ("w", bucket.w, "pw", bucket.pw)] {
        let (answers, owners) = (size.of(n), owners.of(n));
        if !(1..=n).contains(&answers) {
            return refuse(format!("{what} is {answers}, but must be from 1 to n, which is {n}"));
        }
        if owners > answers {
            return refuse(format!("{owners_what} is {owners}, but must not exceed {what}, which is {answers}"));
        }
    }
    Ok(())
}

/// The buckets with their own properties, always including `default`.
///
/// # Errors
/// [`Error::NotFounded`] before bootstrap.
pub async fn buckets(session: &dyn Session) -> Result<BTreeMap<String, Bucket>, Error> {
    let records = read_all(session).await?;
    if !records.contains_key(DEFAULT_BUCKET) {
        return Err(Error::NotFounded);
    }
    Ok(records.into_iter().map(|(name, record)| (name, record.properties)).collect())
}

pub(super) async fn read_all(session: &dyn Session) -> Result<BTreeMap<String, BucketRecord>, Error> {
    let mut records = BTreeMap::new();
    for escaped in access::names(session, &paths::path(paths::BUCKETS)?).await? {
        let Some(name) = paths::unescape(&escaped) else { continue };
        if let Some(record) = access::read(session, &paths::bucket(&name)?).await? {
            records.insert(name, record.value);
        }
    }
    Ok(records)
}

/// Updates a bucket's properties and returns all of them. Increments the ring epoch unless nothing changes.
///
/// # Errors
/// [`Error::Invalid`] for unsatisfiable quorums, and for raising `n`, since the added replicas would have no data.
pub async fn set_bucket(session: &dyn Session, name: &str, changes: &BucketChanges) -> Result<Bucket, Error> {
    update_bucket(session, name, changes, &[], None).await
}

/// Like [`set_bucket`]. If `transactions` differs from the bucket's mode, this also begins the change of mode, which
/// the nodes then finish or revert. `policy_changes` has arguments for [`BucketPolicy::set`].
pub async fn update_bucket(
    session: &dyn Session,
    name: &str,
    changes: &BucketChanges,
    policy_changes: &[(&str, &str)],
    transactions: Option<bool>,
) -> Result<Bucket, Error> {
    let (cluster_path, ring_path, path) =
        (paths::path(paths::CLUSTER)?, paths::path(paths::RING)?, paths::bucket(name)?);
    let mut attempts = Attempts::at(paths::RING);
    loop {
        attempts.another()?;
        // Read the ring first: a later bucket update then fails the ring's version check.
        let ring = access::read::<RingRecord>(session, &ring_path).await?.ok_or(Error::NotFounded)?;
        let cluster = access::read::<ClusterRecord>(session, &cluster_path).await?.ok_or(Error::NotFounded)?.value;
        let own = access::read::<BucketRecord>(session, &path).await?;
        let before = match &own {
            Some(record) => record.value.properties.clone(),
            None => {
                let default = access::read::<BucketRecord>(session, &paths::bucket(DEFAULT_BUCKET)?).await?;
                default.map(|record| record.value.properties.with_transactions(false)).unwrap_or_default()
            }
        };
        let group = match (ring.value.groups().remove(name), transactions) {
            (None, Some(true)) => Some(GroupSpec::new(name, ring.value.epoch)),
            (Some(group @ GroupSpec { phase: Phase::Active, .. }), Some(false)) => {
                Some(GroupSpec { phase: Phase::Closing, ..group })
            }
            _ => None,
        };
        let properties = changes.apply(&before.with_transactions(false));
        if properties.is_transactional() {
            return Err(Error::Invalid { reason: format!("bucket '{name}': pr and pw must not exceed r and w") });
        }
        let properties = properties.with_transactions(before.is_transactional() || group.is_some());
        check(name, &properties, cluster.replication)?;
        let replicas = |bucket: &Bucket| bucket.n.unwrap_or(cluster.replication.max(ring.value.longest_list()));
        if replicas(&properties) > replicas(&before) {
            let (from, to) = (replicas(&before), replicas(&properties));
            let reason = format!(
                "bucket '{name}': n cannot be raised from {from} to {to}: the added replicas would have no data"
            );
            return Err(Error::Invalid { reason });
        }
        let policies = ring.value.policies();
        let inherited = policies.get(DEFAULT_BUCKET).filter(|_| own.is_none() && !properties.is_transactional());
        let inherited = inherited.map(|default| BucketPolicy::of(default.locality));
        let mut policy = policies.get(name).or(inherited).cloned().unwrap_or_default();
        for (property, value) in policy_changes {
            policy.set(property, value).map_err(|error| Error::Invalid { reason: error.to_string() })?;
        }
        let mut new_ring = ring.value;
        new_ring.set_policy(name, policy, properties.is_transactional())?;
        if group.is_none()
            && new_ring.policies() == policies
            && own.as_ref().is_some_and(|record| record.value.properties == properties)
        {
            return Ok(properties);
        }
        new_ring.epoch.counter += 1;
        if group.is_some() {
            new_ring.set_group(name, group);
        }
        let epoch = new_ring.epoch;
        let change = match own {
            Some(record) => {
                let new = BucketRecord { properties: properties.clone(), epoch, rest: record.value.rest };
                access::set(path.clone(), &new, &record.stat)?
            }
            None => {
                let new = BucketRecord { properties: properties.clone(), epoch, rest: Rest::new() };
                access::create(path.clone(), &new, CreateMode::Persistent)?
            }
        };
        let changes = vec![access::set(ring_path.clone(), &new_ring, &ring.stat)?, change];
        if access::write(session, changes).await? == WriteOutcome::Applied {
            return Ok(properties);
        }
    }
}
