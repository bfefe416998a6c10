//! What a Redis server reports about itself, and whether that makes it a usable source.

use std::collections::BTreeMap;

use kv_rdb::Version;

use super::error::Error;

/// Reading needs buffers, and Redis allocates statistics for each command that it runs for the first time.
const HEADROOM_BYTES_MIN: u64 = 512 << 10;
const AGAIN: &str = "and run the same command again.";

/// The fields of `INFO`. Managed services and proxies omit some, and ACL rules may deny all of them.
#[derive(Clone, Default)]
pub struct Info {
    pub(super) fields: BTreeMap<String, String>,
    /// Whether it lists the databases.
    pub has_keyspace: bool,
    /// The reply, if the server refused `INFO`.
    pub refusal: Option<String>,
}

impl Info {
    pub fn parse(text: &str) -> Info {
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        // Every module has a line of the same name.
        let unique = |name: &str, value| match name {
            "module" => format!("module:{value}"),
            // Modules name their commands in upper case.
            _ if name.starts_with("cmdstat_") => name.to_lowercase(),
            _ => name.into(),
        };
        let fields = fields.map(|(name, value)| (unique(name, value), value.into())).collect();
        Info { fields, has_keyspace: text.contains("# Keyspace"), refusal: None }
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.fields.get(name).map(String::as_str)
    }

    pub fn number(&self, name: &str) -> Option<u64> {
        self.get(name)?.parse().ok()
    }

    /// The fields whose name is `prefix` and a number, with that number. Their values are lists for [`item`].
    pub fn numbered<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (u32, &'a str)> {
        self.fields.iter().filter_map(move |(name, list)| Some((name.strip_prefix(prefix)?.parse().ok()?, &**list)))
    }

    /// The databases that have keys, with their counts.
    pub fn databases(&self, only: Option<u32>) -> impl Iterator<Item = (u32, u64)> {
        let wanted = self.numbered("db").filter(move |(database, _)| only.is_none_or(|only| only == *database));
        wanted.map(|(database, counts)| (database, item(counts, "keys").and_then(|it| it.parse().ok()).unwrap_or(0)))
    }

    /// The commands that have run, with their numbers of calls. Since Redis 7, a subcommand is `container|name`.
    pub fn commands(&self) -> impl Iterator<Item = (&str, u64)> {
        let calls = |list| item(list, "calls")?.parse().ok().filter(|calls| *calls > 0);
        self.fields.iter().filter_map(move |(name, list)| Some((name.strip_prefix("cmdstat_")?, calls(list)?)))
    }

    /// The total calls of the commands whose names have one of these prefixes.
    pub fn calls(&self, prefixes: &[&str]) -> u64 {
        let matching = self.commands().filter(|(name, _)| prefixes.iter().any(|prefix| name.starts_with(prefix)));
        matching.map(|(_, calls)| calls).sum()
    }

    pub fn modules(&self) -> impl Iterator<Item = &str> {
        self.fields.keys().filter_map(|line| item(line.strip_prefix("module:")?, "name"))
    }

    pub fn is_sentinel(&self) -> bool {
        self.has_mode("sentinel")
    }

    fn has_mode(&self, mode: &str) -> bool {
        ["redis_mode", "server_mode", "mode"].into_iter().any(|name| self.get(name) == Some(mode))
    }

    pub fn is_cluster_node(&self) -> bool {
        self.has_mode("cluster") || self.get("cluster_enabled") == Some("1")
    }

    pub fn is_replica(&self) -> bool {
        matches!(self.get("role"), Some("slave" | "replica"))
    }

    /// As [`Version::of_writer`] finds it in the server's files.
    pub fn rdb_version(&self) -> Option<Version> {
        let valkey = self.get("valkey_version");
        let release = valkey.or(self.get("redis_version")).filter(|_| self.get("kv_version").is_none())?;
        let numbers: Vec<u32> = release.split('.').map_while(|number| number.parse().ok()).collect();
        Some(match (valkey, &numbers[..]) {
            (Some(_), [9, 1, 0..=2]) => Version::VALKEY_9_1_0,
            (Some(_), [(9..), ..]) => Version::VALKEY_9,
            (Some(_), _) | (None, [7, 0..=3, ..]) => Version::REDIS_7,
            (None, [8, 8 | 10, ..]) => Version::REDIS_8_8,
            (None, [7, ..] | [8, 0..=5, ..]) => Version::REDIS_7_4,
            (None, [(8..), ..]) => Version::REDIS_8_6,
            (None, [5 | 6, ..]) => Version::REDIS_5,
            (None, _) => return None,
        })
    }

    /// Whether the server reports that no hash has field TTLs. Redis and Valkey have different names for the count.
    pub fn lacks_field_ttls(&self) -> bool {
        let count = |counts| item(counts, "subexpiry").or(item(counts, "keys_with_volatile_items"));
        self.has_keyspace && self.numbered("db").all(|(_, counts)| count(counts) == Some("0"))
    }

    /// Changes with every restart. Some managed services report only the replication ID, which changes more often.
    pub fn run_id(&self) -> Option<String> {
        self.id("run_id").or_else(|| self.id("master_replid"))
    }

    /// The replication ID and offset. Without a backlog, the offset does not count writes.
    pub fn replication(&self) -> Option<(String, u64)> {
        let has_backlog = self.get("repl_backlog_active") == Some("1");
        self.id("master_replid").zip(self.number("master_repl_offset")).filter(|_| has_backlog)
    }

    /// The replication ID before a promotion or restart, and the first offset of that history that the server lacks.
    pub fn predecessor(&self) -> Option<(String, u64)> {
        self.id("master_replid2").zip(self.number("second_repl_offset"))
    }

    fn id(&self, name: &str) -> Option<String> {
        self.get(name).filter(|id| id.bytes().any(|digit| digit != b'0')).map(String::from)
    }

    /// The keys that other nodes of a cluster have migrated here.
    pub fn received_keys(&self) -> u64 {
        self.calls(&["restore-asking"])
    }

    pub fn libraries(&self) -> Option<u64> {
        self.number("number_of_libraries")
    }

    pub fn evicted_keys(&self) -> Option<u64> {
        self.number("evicted_keys")
    }

    /// Whether the server is known to have no `maxmemory`.
    pub fn is_unlimited(&self) -> bool {
        self.number("maxmemory") == Some(0)
    }

    /// The bytes left below `maxmemory`, if it is set.
    pub fn headroom(&self) -> Option<u64> {
        let used = self.number("used_memory")?.saturating_sub(self.number("mem_not_counted_for_evict").unwrap_or(0));
        Some(self.number("maxmemory").filter(|limit| *limit > 0)?.saturating_sub(used))
    }

    /// Whether the server deletes keys at `maxmemory`. A replica leaves that to its primary.
    pub fn evicts(&self) -> bool {
        let has_ttls = || self.numbered("db").any(|(_, counts)| item(counts, "expires") != Some("0"));
        let policy = self.get("maxmemory_policy").unwrap_or_default();
        !self.is_replica() && (policy.starts_with("allkeys") || policy.starts_with("volatile") && has_ttls())
    }

    /// Fails unless the server has a current copy of the data, and can be read without harm.
    pub fn check(&self) -> Result<(), Error> {
        let is_set = |name| self.get(name) == Some("1");
        let (reason, advice) = if is_set("loading") || is_set("async_loading") {
            ("it is still loading its data", format!("Wait until it has finished, {AGAIN}"))
        } else if self.is_replica() && self.refusal.is_some() {
            let advice = "Import from the primary, or allow INFO (the ACL rule +info).";
            ("it is a replica, and only INFO can show that it is in sync", advice.into())
        } else if self.is_replica()
            && (is_set("master_sync_in_progress") || self.get("master_link_status").is_some_and(|link| link != "up"))
        {
            let advice = "Import from the primary, or wait until the replica is in sync. If the primary is lost, send \
                          the replica REPLICAOF NO ONE first.";
            ("it is a replica that is not in sync with its primary, so it may lack keys", advice.into())
        } else if self.evicts() && self.headroom().is_some_and(|bytes| bytes < HEADROOM_BYTES_MIN) {
            ("it is at its maxmemory, so reading it would make it evict keys", make_room())
        } else {
            return Ok(());
        };
        Err(Error::Unusable { reason: reason.into(), advice })
    }

    /// Fails if a scan that began at `earlier` may have missed keys. The caller judges `FLUSHDB`.
    pub fn check_since(&self, earlier: &Info, may_be_flushed: bool) -> Result<(), Error> {
        let differs = |name| self.get(name).zip(earlier.get(name)).is_some_and(|(now, before)| now != before);
        let was_promoted = self.predecessor().is_some() && differs("master_replid2");
        let flushes = |info: &Info| info.calls(&["flushall", "swapdb"]);
        let evicted = self.evicted_keys().zip(earlier.evicted_keys()).map(|(now, before)| now.saturating_sub(before));
        let (reason, advice) = if let Some(evicted @ 1..) = evicted {
            (format!("it evicted {evicted} of its keys during the import"), make_room())
        } else if differs("run_id") || differs("role") || was_promoted || self.is_replica() && differs("master_replid")
        {
            ("it restarted or failed over during the import".into(), format!("Find the current primary, {AGAIN}"))
        } else if flushes(self) != flushes(earlier) || may_be_flushed {
            ("a database was flushed or swapped during the import".into(), format!("Stop its writers, {AGAIN}"))
        } else {
            return self.check();
        };
        Err(Error::Unusable { reason, advice })
    }
}

fn make_room() -> String {
    format!("Raise its maxmemory or set its maxmemory-policy to noeviction, {AGAIN}")
}

/// A value from a list such as `keys=5,expires=0`.
pub fn item<'a>(list: &'a str, name: &str) -> Option<&'a str> {
    list.split(',').find_map(|item| item.strip_prefix(name)?.strip_prefix('='))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(before: &str, now: &str) -> String {
        let [before, now] = [before, now].map(|fields| Info::parse(&fields.replace(' ', "\r\n")));
        match now.check_since(&before, false) {
            Err(Error::Unusable { reason, advice }) => format!("{reason}. {advice}"),
            _ => String::new(),
        }
    }

    #[test]
    fn each_release_has_its_rdb_version() {
        for (fields, expected) in [
            ("redis_version:4.0.14", None),
            ("redis_version:6.2.20", Some(9)),
            ("redis_version:7.2.4", Some(10)),
            ("redis_version:7.4.1", Some(12)),
            ("redis_version:8.8.0", Some(14)),
            ("redis_version:8.12.2", Some(13)),
            ("redis_version:7.2.4\r\nvalkey_version:8.1.0", Some(10)),
            ("redis_version:7.2.4\r\nvalkey_version:9.1.0", Some(910)),
            ("redis_version:7.2.4\r\nvalkey_version:9.2.2", Some(80)),
            ("redis_version:8.8.0\r\nkv_version:0.1.8", None),
        ] {
            assert_eq!(Info::parse(fields).rdb_version(), expected.map(Version), "{fields}");
        }
    }

    #[test]
    fn only_a_complete_and_current_copy_is_usable() {
        let full = "maxmemory:9000000 used_memory:8900000 db0:keys=5,expires=0 maxmemory_policy";
        for (info, reason) in [
            ("loading:1", "loading"),
            ("role:slave master_link_status:down", "not in sync"),
            ("role:slave master_link_status:up master_sync_in_progress:1", "not in sync"),
            (&format!("{full}:allkeys-lru"), "would make it evict"),
        ] {
            assert!(refusal(info, info).contains(reason), "{info}");
        }
        for info in [":noeviction", ":volatile-lru", ":allkeys-lru role:slave master_link_status:up"] {
            assert_eq!(refusal("", &format!("{full}{info}")), "");
        }
    }

    #[test]
    fn changes_that_hide_keys_from_a_scan_are_noticed() {
        for (before, now, reason) in [
            ("evicted_keys:5", "evicted_keys:7", "evicted 2 "),
            ("run_id:a", "run_id:b", "restarted"),
            ("role:master", "role:slave", "failed over"),
            ("role:slave master_replid:a", "role:slave master_replid:b", "failed over"),
            ("", "cmdstat_flushall:calls=1,usec=2", "flushed"),
        ] {
            assert!(refusal(before, now).contains(reason), "{now}");
            assert_eq!(refusal(now, now), "");
        }
        // A primary changes its replication ID when its first replica connects.
        assert_eq!(refusal("role:master master_replid:a", "role:master master_replid:b"), "");
    }
}
