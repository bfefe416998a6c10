//! What a user may do, and what it takes to do something.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::core::key::{DEFAULT_BUCKET, Key};
use crate::core::request::Operation;

/// Bytes of a name that stand in a sentence: it may be a stranger's, and of any length.
const SHOWN_BYTES_MAX: usize = 128;

/// A kind of thing to do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Right {
    /// Reading and listing keys.
    Read,
    /// Writing and deleting them.
    Write,
    /// Status and metrics.
    Watch,
    /// Ring, buckets, users, the coordination tree, backups, repair.
    Admin,
}

impl Right {
    /// All that there are.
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

/// Some keys; by default all.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Scope {
    /// Only those of this bucket.
    #[serde(with = "crate::core::blob::name")]
    pub bucket: Option<Bytes>,
    /// Only those that begin so.
    #[serde(with = "crate::core::blob::name")]
    pub prefix: Option<Bytes>,
}

impl Scope {
    fn has_bucket(&self, bucket: &[u8]) -> bool {
        self.bucket.as_ref().is_none_or(|own| own == bucket)
    }

    fn beginning(&self) -> &[u8] {
        self.prefix.as_deref().unwrap_or_default()
    }

    /// Whether it has all keys of the bucket that begin so.
    fn has(&self, bucket: &[u8], beginning: &[u8]) -> bool {
        self.has_bucket(bucket) && beginning.starts_with(self.beginning())
    }

    /// Whether it has all keys of the other one.
    pub(super) fn covers(&self, other: &Scope) -> bool {
        (self.bucket.is_none() || self.bucket == other.bucket) && other.beginning().starts_with(self.beginning())
    }

    /// Whether a key can be in both.
    pub(super) fn overlaps(&self, other: &Scope) -> bool {
        other.bucket.as_ref().is_none_or(|bucket| self.has_bucket(bucket))
            && longer(self.beginning(), other.beginning()).is_some()
    }
}

/// How names begin that begin in both ways, if any can.
fn longer<'a>(one: &'a [u8], other: &'a [u8]) -> Option<&'a [u8]> {
    if one.starts_with(other) { Some(one) } else { other.starts_with(one).then_some(other) }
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

/// A right for some keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Grant {
    /// For which.
    pub scope: Scope,
    /// What.
    pub right: Right,
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{} on {}", self.right, self.scope)
    }
}

/// All that a user may do, sorted.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Grants(pub Vec<Grant>);

/// What it takes to do something.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need<'a> {
    /// To be let in.
    Login,
    /// A right for a key: its bucket, and its name.
    Key(Right, &'a [u8], &'a [u8]),
    /// A right for all of a bucket.
    Bucket(Right, &'a [u8]),
    /// To read some key of a bucket that begins so.
    Listing(&'a [u8], &'a [u8]),
    /// To read some key of any bucket.
    Buckets,
    /// Any right for any part of a bucket: who uses one may know how it behaves. The default one holds for his as well.
    Properties(&'a [u8]),
    /// A right for everything.
    All(Right),
    /// To watch, or to administer: who sets work going may see how far it is.
    Progress,
}

impl<'a> Need<'a> {
    /// A right for this key.
    pub fn key(right: Right, key: &'a Key) -> Need<'a> {
        Need::Key(right, &key.bucket, &key.name)
    }

    /// All that an operation takes.
    pub fn of(operation: &'a Operation) -> impl Iterator<Item = Need<'a>> {
        let (need, also) = match operation {
            Operation::Get { key } => (Need::key(Right::Read, key), None),
            Operation::Put { key, .. } | Operation::Delete { key, .. } => (Need::key(Right::Write, key), None),
            // Its answer tells of what was there.
            Operation::Edit { key, .. } => (Need::key(Right::Write, key), Some(Need::key(Right::Read, key))),
            // It brings versions of its own making.
            Operation::Merge { .. } => (Need::All(Right::Admin), None),
        };
        [need].into_iter().chain(also)
    }

    /// What it takes to change a bucket's properties. Those of the default one hold for all that have none of their own.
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
        }
    }
}

impl Grants {
    /// Every right for everything.
    pub fn all() -> Grants {
        Grants(Right::ALL.map(|right| Grant { scope: Scope::default(), right }).into())
    }

    /// Whether they are enough.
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
        }
    }

    /// Of a bucket's keys that begin with `prefix`, how those begin that may be read. Sorted, and no key has two of them.
    pub fn readable(&self, bucket: &[u8], prefix: &[u8]) -> Vec<Bytes> {
        let scopes = self.scopes(Right::Read).filter(|scope| scope.has_bucket(bucket));
        let mut prefixes: Vec<&[u8]> = scopes.filter_map(|scope| longer(scope.beginning(), prefix)).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
        prefixes.into_iter().map(Bytes::copy_from_slice).collect()
    }

    fn scopes(&self, right: Right) -> impl Iterator<Item = &Scope> {
        self.0.iter().filter(move |grant| grant.right == right).map(|grant| &grant.scope)
    }
}

/// A name in a sentence, on one line.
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
