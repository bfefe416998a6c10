//! Permissions: what a user is granted, and what each operation requires.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::key::{DEFAULT_BUCKET, Key};
use crate::request::Operation;

/// Names in messages are truncated to this length, because they are untrusted input.
const SHOWN_BYTES_MAX: usize = 128;
/// Grants treat channels as the keys of this bucket.
const CHANNEL_BUCKET: &[u8] = b"redis-channels";

/// A kind of permission.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Right {
    /// Read and list keys.
    Read,
    /// Write and delete keys.
    Write,
    /// Monitoring: status and metrics.
    Watch,
    /// Manage the ring, buckets, users, znodes, backups and repair.
    Admin,
}

impl Right {
    pub const ALL: [Right; 4] = [Right::Read, Right::Write, Right::Watch, Right::Admin];
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Right::Read => "read",
            Right::Write => "write",
            Right::Watch => "watch",
            Right::Admin => "admin",
        })
    }
}

/// A set of keys, limited by bucket, prefix or both. The default is all keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Scope {
    #[serde(with = "crate::blob::name")]
    pub bucket: Option<Bytes>,
    #[serde(with = "crate::blob::name")]
    pub prefix: Option<Bytes>,
}

impl Scope {
    fn has_bucket(&self, bucket: &[u8]) -> bool {
        self.bucket.as_ref().is_none_or(|own| own == bucket)
    }

    fn beginning(&self) -> &[u8] {
        self.prefix.as_deref().unwrap_or_default()
    }

    /// Whether the scope includes every key of `bucket` that starts with `beginning`.
    fn has(&self, bucket: &[u8], beginning: &[u8]) -> bool {
        self.has_bucket(bucket) && beginning.starts_with(self.beginning())
    }

    /// Whether the scope includes every key of `other`.
    pub(super) fn covers(&self, other: &Scope) -> bool {
        (self.bucket.is_none() || self.bucket == other.bucket) && other.beginning().starts_with(self.beginning())
    }

    pub(super) fn overlaps(&self, other: &Scope) -> bool {
        other.bucket.as_ref().is_none_or(|bucket| self.has_bucket(bucket))
            && longer(self.beginning(), other.beginning()).is_some()
    }
}

/// The intersection of two prefixes: the longer one, if it starts with the other.
fn longer<'a>(one: &'a [u8], other: &'a [u8]) -> Option<&'a [u8]> {
    if one.starts_with(other) { Some(one) } else { other.starts_with(one).then_some(other) }
}

/// The parts of `prefixes` that lie within `within`, sorted and without overlaps.
pub(super) fn disjoint_prefixes<'a>(prefixes: impl Iterator<Item = &'a [u8]>, within: &[u8]) -> Vec<Bytes> {
    let mut prefixes = Vec::from_iter(prefixes.filter_map(|prefix| longer(prefix, within)));
    prefixes.sort_unstable();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
    prefixes.into_iter().map(Bytes::copy_from_slice).collect()
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match (&self.bucket, &self.prefix) {
            (None, None) => f.write_str("everything"),
            (Some(bucket), None) => write!(f, "bucket {}", QuotedName(bucket)),
            (None, Some(prefix)) => write!(f, "prefix {} of all buckets", QuotedName(prefix)),
            (Some(bucket), Some(prefix)) => write!(f, "prefix {} of bucket {}", QuotedName(prefix), QuotedName(bucket)),
        }
    }
}

/// A permission on a set of keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Grant {
    pub scope: Scope,
    pub right: Right,
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{} on {}", self.right, self.scope)
    }
}

/// A user's grants, sorted.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Grants(pub Vec<Grant>);

/// The permission that an operation requires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need<'a> {
    /// Authentication only.
    Login,
    /// A permission on one key, given as bucket and name.
    Key(Right, &'a [u8], &'a [u8]),
    /// A permission on a whole bucket.
    Bucket(Right, &'a [u8]),
    /// Read permission on some key with this bucket and prefix.
    Listing(&'a [u8], &'a [u8]),
    /// Read permission on some key in any bucket.
    Buckets,
    /// Any permission on any part of the bucket. Every user may see the default bucket, whose properties other buckets
    /// inherit.
    Properties(&'a [u8]),
    /// A permission on the whole cluster.
    All(Right),
    /// `watch` or `admin` on the cluster, so that an administrator can follow the work that they start.
    Progress,
    /// To read this key with some command, so that the client may have it in its cache.
    Cache(&'a [u8], &'a [u8]),
    /// To be told the name of a key that the client has not named, as by tracking or a keyspace notification.
    SeeName(&'a [u8], &'a [u8]),
    /// To be shown another client's request on this key, as by `MONITOR`.
    SeeValue(&'a [u8], &'a [u8]),
    SeeAllValues,
    /// To be told of a channel, or to receive its messages.
    SeeChannel(&'a [u8]),
    SeeAllChannels,
}

impl<'a> Need<'a> {
    /// The permission to publish (`Write`) or to subscribe (`Read`) to a channel.
    pub fn channel(right: Right, channel: &'a [u8]) -> Need<'a> {
        Need::Key(right, CHANNEL_BUCKET, channel)
    }

    pub fn key(right: Right, key: &'a Key) -> Need<'a> {
        Need::Key(right, &key.bucket, &key.name)
    }

    /// All permissions that an operation requires.
    pub fn of(operation: &'a Operation) -> impl Iterator<Item = Need<'a>> {
        let (need, also) = match operation {
            Operation::Get { key } => (Need::key(Right::Read, key), None),
            Operation::Put { key, .. } | Operation::Delete { key, .. } => (Need::key(Right::Write, key), None),
            // A read-modify-write reveals the previous value.
            Operation::Edit { key, .. } => (Need::key(Right::Write, key), Some(Need::key(Right::Read, key))),
            // A merge supplies its own version history.
            Operation::Merge { .. } => (Need::All(Right::Admin), None),
        };
        [need].into_iter().chain(also)
    }

    /// The permission to change a bucket's properties. The default bucket needs cluster-wide `admin`, because other
    /// buckets inherit from it.
    pub fn to_configure(bucket: &'a [u8]) -> Need<'a> {
        if bucket == DEFAULT_BUCKET.as_bytes() { Need::All(Right::Admin) } else { Need::Bucket(Right::Admin, bucket) }
    }
}

impl fmt::Display for Need<'_> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match *self {
            Need::Login => f.write_str("anything"),
            Need::Key(right, bucket, name) => {
                write!(f, "{right} on key {} of bucket {}", QuotedName(name), QuotedName(bucket))
            }
            Need::Bucket(right, bucket) => write!(f, "{right} on all of bucket {}", QuotedName(bucket)),
            Need::Listing(bucket, []) => write!(f, "read in bucket {}", QuotedName(bucket)),
            Need::Listing(bucket, prefix) => {
                write!(f, "read on prefix {} of bucket {}", QuotedName(prefix), QuotedName(bucket))
            }
            Need::Buckets => f.write_str("read"),
            Need::Properties(bucket) => write!(f, "anything in bucket {}", QuotedName(bucket)),
            Need::All(right) => write!(f, "{right} on the cluster"),
            Need::Progress => f.write_str("watch or admin on the cluster"),
            Need::Cache(bucket, name) | Need::SeeName(bucket, name) | Need::SeeValue(bucket, name) => {
                Need::Key(Right::Read, bucket, name).fmt(f)
            }
            Need::SeeAllValues => Need::All(Right::Read).fmt(f),
            Need::SeeChannel(channel) => Need::channel(Right::Read, channel).fmt(f),
            Need::SeeAllChannels => Need::Bucket(Right::Read, CHANNEL_BUCKET).fmt(f),
        }
    }
}

impl Grants {
    pub fn all() -> Grants {
        Grants(Right::ALL.map(|right| Grant { scope: Scope::default(), right }).into())
    }

    /// Whether the grants satisfy `need`.
    pub fn meet(&self, need: Need) -> bool {
        match need {
            Need::Login => true,
            Need::Key(right, bucket, name) => self.scopes(right).any(|scope| scope.has(bucket, name)),
            Need::Bucket(right, bucket) => self.meet(Need::Key(right, bucket, &[])),
            Need::Listing(bucket, prefix) => !self.readable(bucket, prefix).is_empty(),
            Need::Buckets => self.scopes(Right::Read).next().is_some(),
            Need::Properties(bucket) => {
                bucket == DEFAULT_BUCKET.as_bytes() || self.0.iter().any(|grant| grant.scope.has_bucket(bucket))
            }
            Need::All(right) => self.scopes(right).any(|scope| scope.covers(&Scope::default())),
            Need::Progress => self.meet(Need::All(Right::Watch)) || self.meet(Need::All(Right::Admin)),
            Need::Cache(bucket, name) | Need::SeeName(bucket, name) | Need::SeeValue(bucket, name) => {
                self.meet(Need::Key(Right::Read, bucket, name))
            }
            Need::SeeAllValues => self.meet(Need::All(Right::Read)),
            Need::SeeChannel(channel) => self.meet(Need::channel(Right::Read, channel)),
            Need::SeeAllChannels => self.meet(Need::Bucket(Right::Read, CHANNEL_BUCKET)),
        }
    }

    /// The readable key prefixes of `bucket` within `prefix`, sorted and disjoint.
    pub fn readable(&self, bucket: &[u8], prefix: &[u8]) -> Vec<Bytes> {
        let scopes = self.scopes(Right::Read).filter(|scope| scope.has_bucket(bucket));
        disjoint_prefixes(scopes.map(Scope::beginning), prefix)
    }

    fn scopes(&self, right: Right) -> impl Iterator<Item = &Scope> {
        self.0.iter().filter(move |grant| grant.right == right).map(|grant| &grant.scope)
    }
}

/// Displays a name quoted, escaped and truncated.
struct QuotedName<'a>(&'a [u8]);

impl fmt::Display for QuotedName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let (shown, rest) = self.0.split_at(self.0.len().min(SHOWN_BYTES_MAX));
        let more = if rest.is_empty() { "" } else { "..." };
        match str::from_utf8(shown) {
            Ok(text) => write!(f, "'{}{more}'", text.escape_debug()),
            Err(_) => write!(f, "'{}{more}'", shown.escape_ascii()),
        }
    }
}
