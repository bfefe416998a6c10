//! The released functions that take or return a [`Bucket`]. Only applications call them.

use std::collections::BTreeMap;

use kv_config::ClusterConfig;
use kv_core::bucket::{
    BlindWrite, BucketSettings, CollectionMode, Conflict, OnSiblings, PROPERTIES, PropertyChanges, QuorumSize,
};
use kv_core::compat::{Bucket, is_extension};
use kv_core::id::StoreId;
use kv_core::key::DEFAULT_BUCKET;

use super::Extensions;
use crate::api::Session;
use crate::registry::buckets::read_all;
use crate::registry::{ClusterRecord, Error, Founding, View, differences_with, found_with, update_bucket};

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

macro_rules! bucket_changes {
    ($($field:ident),*) => {
        impl BucketChanges {
            /// Parses and adds one change, such as `n` and `3`. `n` also accepts `default`, the cluster's replication
            /// factor.
            ///
            /// # Errors
            /// [`Error::Invalid`], with the accepted values.
            pub fn add(&mut self, property: &str, value: &str) -> Result<(), Error> {
                let mut parsed = PropertyChanges::default();
                parsed.add(property, value).map_err(invalid)?;
                match property {
                    $(stringify!($field) => self.$field = Some(parsed.values().$field),)*
                    _ => return Err(invalid(format!("BucketChanges has no {property}; use `kv-cli bucket set`"))),
                }
                Ok(())
            }

            pub fn apply(&self, to: &Bucket) -> Bucket {
                Bucket { $($field: self.$field.unwrap_or(to.$field),)* }
            }

            fn has(&self, property: &str) -> bool {
                [$((stringify!($field), self.$field.is_some())),*].contains(&(property, true))
            }
        }
    };
}

bucket_changes!(n, r, w, pr, pw, sloppy, notfound_ok, basic_quorum, conflict, blind_write, resp_siblings, collections);

fn invalid(reason: impl ToString) -> Error {
    Error::Invalid { reason: reason.to_string() }
}

/// A bucket's properties as names and values, in the syntax that [`BucketChanges::add`] accepts.
pub fn all_properties(bucket: &Bucket) -> Vec<(&'static str, String)> {
    let fields = PROPERTIES.iter().filter(|property| !is_extension(property) && property.name != "transactions");
    fields.map(|property| (property.name, property.get(&bucket.decode()))).collect()
}

/// Those of [`all_properties`] that the nodes of every release accept.
pub fn properties(bucket: &Bucket) -> [(&'static str, String); 11] {
    let all = all_properties(bucket);
    std::array::from_fn(|index| all[index].clone())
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

/// Updates a bucket's properties and returns all of them. Increments the ring epoch unless nothing changes.
///
/// # Errors
/// [`Error::Invalid`] for unsatisfiable quorums, and for raising `n`, since the added replicas would have no data.
pub async fn set_bucket(session: &dyn Session, name: &str, changes: &BucketChanges) -> Result<Bucket, Error> {
    let values = changes.apply(&Bucket::default()).to_fields(BucketSettings::default());
    let mut parsed = PropertyChanges::default();
    for property in PROPERTIES.iter().filter(|property| changes.has(property.name)) {
        parsed.add(property.name, &property.get(&values)).map_err(invalid)?;
    }
    Ok(Bucket::encode(&update_bucket(session, name, &parsed).await?))
}

/// Bootstraps the cluster in one atomic write. `now_ms` is the Unix time, and `draw` generates random store IDs.
///
/// # Errors
/// [`Error::OtherCluster`] if the service already holds a different cluster; [`Error::Invalid`] for invalid parameters.
pub async fn found(
    session: &dyn Session,
    founding: &Founding,
    now_ms: u64,
    draw: &mut (dyn FnMut() -> StoreId + Send),
) -> Result<ClusterRecord, Error> {
    found_with(session, founding, &Extensions::default().join_all(&founding.buckets), now_ms, draw).await
}

/// Returns one log message per difference. The registry takes precedence; the configuration only seeds the bootstrap.
pub fn differences(view: &View, config: &ClusterConfig) -> Vec<String> {
    differences_with(view, config, &config.buckets)
}
