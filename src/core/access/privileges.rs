//! The one decision of whether a client has a permission, on every port and for every kind of user.
//!
//! ACL rules speak of Redis commands. A request over HTTP or the native port therefore needs the commands that could do
//! the same. A Redis command is checked against the rules once, as a whole. The requests that it then makes need only
//! the database, because Redis lets `APPEND` read a write-only key, and `FLUSHDB` delete any. What a client is told
//! without having named it is always checked against its patterns.

use bytes::Bytes;

use super::acl::{KeyAccess, Permissions, Selector};
use super::grants::disjoint_prefixes;
use super::{Grant, Grants, Need, Right, Scope};
use crate::database::DatabaseZero;
use crate::key::DEFAULT_BUCKET;

/// A Redis command with its ACL categories.
pub type StandIn = (&'static str, &'static [&'static str]);

/// `DUMP` reads a value of any type.
const READ: [StandIn; 2] = [("get", &["read", "string", "fast"]), ("dump", &["keyspace", "read", "slow"])];
const WRITE: [StandIn; 2] = [("set", &["write", "string", "slow"]), ("del", &["keyspace", "write", "slow"])];
const SCAN: StandIn = ("scan", &["keyspace", "read", "slow"]);
const FLUSHDB: StandIn = ("flushdb", &["keyspace", "write", "slow", "dangerous"]);
const INFO: StandIn = ("info", &["slow", "dangerous"]);
/// A user with this command can give itself every other permission.
const SETUSER: StandIn = ("acl|setuser", ADMINISTRATIVE);
/// These show the arguments of other clients' commands.
const MONITORS: [StandIn; 3] =
    [("monitor", ADMINISTRATIVE), ("slowlog|get", ADMINISTRATIVE), ("commandlog|get", ADMINISTRATIVE)];
/// These show the names of keys that the client has not named.
const NAME_FEEDS: [StandIn; 4] = [
    ("client|tracking", &["connection", "slow"]),
    ("subscribe", &["pubsub", "slow"]),
    ("psubscribe", &["pubsub", "slow"]),
    ("acl|log", ADMINISTRATIVE),
];
const ADMINISTRATIVE: &[&str] = &["admin", "slow", "dangerous"];

/// For a test that compares their categories with the command table.
pub fn stand_ins() -> Vec<StandIn> {
    [&READ[..], &WRITE, &MONITORS, &NAME_FEEDS, &[SCAN, FLUSHDB, INFO, SETUSER]].concat()
}

/// What an authenticated client may do at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Privileges<'a> {
    All,
    Grants(&'a Grants),
    Rules(&'a Permissions, RuleScope),
}

/// How ACL rules apply to a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RuleScope {
    /// Each request belongs to a command that has been authorized as a whole.
    pub is_command_authorized: bool,
    /// The rules also give access to the buckets that are no Redis databases, and to the cluster.
    pub covers_cluster: bool,
}

impl Privileges<'_> {
    /// `zero` is called only for ACL rules.
    #[inline]
    pub fn meet(self, need: Need, zero: impl Fn() -> DatabaseZero) -> bool {
        match self {
            Privileges::All => true,
            Privileges::Grants(grants) => grants.meet(need),
            Privileges::Rules(permissions, scope) => AppliedRules { permissions, scope, zero: &zero }.meet(need),
        }
    }

    /// The key prefixes within `prefix` that a listing must scan, sorted and disjoint. With ACL rules they may include
    /// keys that the client may not read.
    pub fn listed_prefixes(self, bucket: &[u8], prefix: &[u8], zero: impl Fn() -> DatabaseZero) -> Vec<Bytes> {
        match self {
            Privileges::Grants(grants) => grants.readable(bucket, prefix),
            Privileges::Rules(permissions, scope) if !scope.is_command_authorized => {
                AppliedRules { permissions, scope, zero: &zero }.listed_prefixes(bucket, prefix)
            }
            _ => vec![Bytes::copy_from_slice(prefix)],
        }
    }

    /// What the leader of a bucket must still check. `None` if nothing.
    pub fn grants_in(self, bucket: &[u8], zero: impl Fn() -> DatabaseZero) -> Option<Grants> {
        match self {
            Privileges::Grants(grants) => Some(grants.clone()),
            Privileges::Rules(permissions, scope) if !scope.is_command_authorized => {
                Some(prefix_grants(AppliedRules { permissions, scope, zero: &zero }.selectors_of(bucket)))
            }
            _ => None,
        }
    }
}

struct AppliedRules<'a> {
    permissions: &'a Permissions,
    scope: RuleScope,
    zero: &'a dyn Fn() -> DatabaseZero,
}

impl AppliedRules<'_> {
    fn meet(&self, need: Need) -> bool {
        let mut selectors = self.permissions.selectors();
        match need {
            Need::Login => true,
            Need::Cache(bucket, key) => self.any_of(bucket, |selector| selector.allows_key(key, KeyAccess::READ)),
            Need::SeeName(bucket, key) => {
                self.any_of(bucket, |selector| shows_names(selector) && selector.allows_key(key, KeyAccess::READ))
            }
            Need::SeeValue(bucket, key) => {
                self.any_of(bucket, |selector| shows_values(selector) && selector.allows_key(key, KeyAccess::READ))
            }
            Need::SeeAllValues => {
                selectors.any(|selector| shows_values(selector) && has_all(selector, KeyAccess::READ))
            }
            Need::SeeChannel(channel) => selectors.any(|selector| selector.allows_channel(channel)),
            Need::SeeAllChannels => selectors.any(Selector::allows_all_channels),
            Need::Key(_, bucket, _) | Need::Bucket(_, bucket) | Need::Listing(bucket, _)
                if self.scope.is_command_authorized =>
            {
                self.is_database_allowed(bucket)
            }
            _ if self.scope.is_command_authorized => true,
            Need::Key(right, bucket, key) => self.any_of(bucket, |selector| {
                key_access(selector, right).is_some_and(|access| selector.allows_key(key, access))
            }),
            Need::Bucket(Right::Admin | Right::Watch, _) => self.meet(Need::All(Right::Admin)),
            Need::Bucket(right, bucket) => self.any_of(bucket, |selector| {
                let command = if right == Right::Read { SCAN } else { FLUSHDB };
                allows(selector, &[command])
                    && key_access(selector, right).is_some_and(|access| selector.allows_all_keys(access))
            }),
            Need::Listing(bucket, prefix) => !self.listed_prefixes(bucket, prefix).is_empty(),
            Need::Buckets => selectors.any(lists_keys),
            Need::Properties(bucket) => {
                bucket == DEFAULT_BUCKET.as_bytes() || self.any_of(bucket, |selector| !selector.keys.is_empty())
            }
            Need::All(right) => self.scope.covers_cluster && selectors.any(|selector| has_on_cluster(selector, right)),
            Need::Progress => self.meet(Need::All(Right::Watch)) || self.meet(Need::All(Right::Admin)),
        }
    }

    /// A command can name no other bucket than a database and that of the channels.
    fn is_database_allowed(&self, bucket: &[u8]) -> bool {
        let allows = |database| self.permissions.selectors().any(|selector| selector.allows_database(database));
        self.permissions.root.databases.is_none() || (self.zero)().database_of(bucket).is_none_or(allows)
    }

    fn selectors_of(&self, bucket: &[u8]) -> impl Iterator<Item = &Selector> {
        let database = (self.zero)().database_of(bucket);
        self.permissions.selectors().filter(move |selector| match database {
            Some(database) => selector.allows_database(database),
            None => self.scope.covers_cluster && selector.databases.is_none(),
        })
    }

    fn any_of(&self, bucket: &[u8], test: impl FnMut(&Selector) -> bool) -> bool {
        self.selectors_of(bucket).any(test)
    }

    fn listed_prefixes(&self, bucket: &[u8], prefix: &[u8]) -> Vec<Bytes> {
        let rules =
            self.selectors_of(bucket).filter(|selector| lists_keys(selector)).flat_map(|selector| &selector.keys);
        disjoint_prefixes(rules.filter(|rule| rule.access.reads).map(|rule| rule.pattern.literal_prefix()), prefix)
    }
}

fn allows(selector: &Selector, commands: &[StandIn]) -> bool {
    commands.iter().all(|(name, categories)| selector.allows_command(name, categories))
}

/// The access that a pattern must give, or `None` if the selector lacks the commands.
fn key_access(selector: &Selector, right: Right) -> Option<KeyAccess> {
    match right {
        Right::Read if allows(selector, &READ) => Some(KeyAccess::READ),
        Right::Write if allows(selector, &WRITE) => Some(KeyAccess::WRITE),
        _ => None,
    }
}

fn lists_keys(selector: &Selector) -> bool {
    allows(selector, &READ) && allows(selector, &[SCAN]) && selector.keys.iter().any(|rule| rule.access.reads)
}

/// A selector such as `(+exists ~*)` must not widen what `MONITOR` shows.
fn shows_values(selector: &Selector) -> bool {
    allows(selector, &READ) || MONITORS.iter().any(|command| allows(selector, &[*command]))
}

/// A selector such as `(+set ~*)` must not widen what tracking and keyspace notifications show.
fn shows_names(selector: &Selector) -> bool {
    [READ[0], SCAN].iter().chain(&MONITORS).chain(&NAME_FEEDS).any(|command| allows(selector, &[*command]))
}

fn has_all(selector: &Selector, access: KeyAccess) -> bool {
    selector.databases.is_none() && selector.allows_all_keys(access)
}

fn has_on_cluster(selector: &Selector, right: Right) -> bool {
    match right {
        Right::Read | Right::Write => key_access(selector, right).is_some_and(|access| has_all(selector, access)),
        Right::Watch => allows(selector, &[INFO]),
        // A backup reads every key, and a restore writes it.
        Right::Admin => allows(selector, &[SETUSER]) && has_all(selector, KeyAccess::BOTH),
    }
}

/// The part of the selectors' access that grants can express.
pub(super) fn prefix_grants<'a>(selectors: impl Iterator<Item = &'a Selector>) -> Grants {
    let mut grants = vec![];
    for selector in selectors {
        for rule in &selector.keys {
            let Some(prefix) = rule.pattern.as_prefix() else { continue };
            let prefix = (!prefix.is_empty()).then(|| Bytes::copy_from_slice(prefix.as_bytes()));
            for right in [Right::Read, Right::Write] {
                if key_access(selector, right).is_some_and(|access| rule.access.covers(access)) {
                    grants.push(Grant { scope: Scope { bucket: None, prefix: prefix.clone() }, right });
                }
            }
        }
    }
    Grants(grants)
}
