//! The znode paths of the registry.

use kv_core::id::{NodeId, StoreId};
use percent_encoding::percent_decode_str;

use super::error::Error;
use crate::tree::Path;

/// The root of the registry. Every node watches this subtree.
pub const ROOT: &str = "/kv";
/// Cluster-wide settings.
pub const CLUSTER: &str = "/kv/cluster";
/// The members and the partition assignment.
pub const RING: &str = "/kv/ring";
/// One znode per store that was ever registered.
pub const STORES: &str = "/kv/stores";
/// One ephemeral znode per node that has a session.
pub const LIVE: &str = "/kv/live";
/// Bucket properties, one znode per bucket.
pub const BUCKETS: &str = "/kv/buckets";
/// One znode per store of which a copy was rejected.
pub const ALARMS: &str = "/kv/alarms";
/// All users and their permissions. Absent until the first user is added.
pub const USERS: &str = "/kv/users";

/// The staged actions.
pub const PLAN: &str = "/kv/plan";
/// The running or most recent rebalance.
pub const CHANGE: &str = "/kv/change";
/// Rebalance progress, one znode per store.
pub const TRANSFERS: &str = "/kv/transfers";

/// The znodes without data, parents first.
pub(super) const FOLDERS: [&str; 6] = [ROOT, STORES, LIVE, BUCKETS, ALARMS, TRANSFERS];

pub(super) fn path(text: &str) -> Result<Path, Error> {
    text.parse().map_err(|error| Error::Invalid { reason: format!("{error}") })
}

pub(super) fn store(store: StoreId) -> Result<Path, Error> {
    path(&format!("{STORES}/{store}"))
}

pub(super) fn live(node: NodeId) -> Result<Path, Error> {
    path(&format!("{LIVE}/{node}"))
}

pub(super) fn bucket(name: &str) -> Result<Path, Error> {
    path(&format!("{BUCKETS}/{}", escape(name)))
}

pub(super) fn transfers(store: StoreId) -> Result<Path, Error> {
    path(&format!("{TRANSFERS}/{store}"))
}

pub(super) fn alarm(store: StoreId) -> Result<Path, Error> {
    path(&format!("{ALARMS}/{store}"))
}

/// Percent-encodes a bucket name as a znode name. ASCII letters, digits, `_`, `-` and a non-leading `.` stay as they
/// are. The result is stored and uses lower-case hex, which the `percent-encoding` crate cannot write.
pub(super) fn escape(name: &str) -> String {
    let mut escaped = String::with_capacity(name.len());
    for (i, byte) in name.bytes().enumerate() {
        match byte {
            b'_' | b'-' => escaped.push(byte.into()),
            b'.' if i > 0 => escaped.push('.'),
            _ if byte.is_ascii_alphanumeric() => escaped.push(byte.into()),
            _ => escaped.push_str(&format!("%{byte:02x}")),
        }
    }
    escaped
}

/// Inverts [`escape`]. Returns `None` for any string that `escape` does not produce, so each bucket has one znode.
pub(super) fn unescape(escaped: &str) -> Option<String> {
    let name = percent_decode_str(escaped).decode_utf8().ok()?;
    (escape(&name) == escaped).then(|| name.into_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn bucket_names_round_trip(name in "\\PC{1,60}") {
            let path = bucket(&name).unwrap();
            prop_assert_eq!(unescape(path.name()), Some(name));
        }
    }

    #[test]
    fn plain_names_stay_readable() {
        assert_eq!(bucket("carts-2.eu").unwrap().as_str(), "/kv/buckets/carts-2.eu");
        assert_eq!(bucket("a/b ü").unwrap().as_str(), "/kv/buckets/a%2fb%20%c3%bc");
        assert_eq!(bucket("..").unwrap().as_str(), "/kv/buckets/%2e.");
        for invalid in ["%", "%4", "%41", "a b", "%2F", ".", "%zz", "%+f", "%ff"] {
            assert_eq!(unescape(invalid), None, "{invalid}");
        }
    }
}
