//! Tests of the Redis API against real `kv-server` processes.
//!
//! - [`histories`] checks concurrent commands for linearizability.
//! - [`differential`] compares replies with those of `redis-server`.
//! - [`collections`], [`blocking`] and [`pubsub`] cover what involves several nodes, and their limits.
//! - [`merging`] covers buckets with `collections = merge`, through every interface.
//! - [`regions`] covers local quorums in distant zones.
//! - [`transactional`], [`transactional_reads`] and [`transactional_faults`] cover transactional buckets.
//! - [`shards`] and [`shard_faults`] cover those with several shards.
//! - [`moves`] covers `MOVE` and `COPY` between them.
//! - [`small_changes`] covers their paged strings and log deltas.
//! - [`damaged_files`] covers lost, truncated, corrupt, unreadable and older files.
//! - [`full_disks`] covers the reads of transactional buckets that cannot write.
//! - [`impaired`] covers cordons and bad links.
//! - [`isolation`] covers what one client can cost the others, and [`containment`] the bugs that it can trigger.
//! - [`time_limits`] covers what one command can cost, and [`command_costs`] the means that keep commands cheap.
//! - [`streams`] and [`notifications`] cover blocked readers, keyspace events, tracking and `WAIT` across nodes.
//! - [`failover`] covers Sentinel and Cluster clients, and [`feature_gate`] new formats during an upgrade.
//! - [`max_bytes`], [`eviction`] and [`leader_zone`] cover those bucket properties.
//! - [`monitoring`] covers `kv-cli top`, the commands for operators and the connection limit.
//! - [`standalone`] covers `kv-server redis`, [`passwords`] `resp.plaintext`, and [`redirects`] `MOVED`.
//! - [`true_replies`] covers the counts of `PUBLISH` in scripts, and values that KV does not measure.
//! - [`acl`] covers ACL rules in a cluster.
//! - [`functions`] covers `FUNCTION` and `FCALL`.
//! - [`queues`] runs job queue libraries during restarts.
//! - [`job_queues`] runs those that need a transactional bucket while its leader is killed.
//! - [`ordering`], [`replication`], [`scripting`] and [`limits`] hold regression tests.
//!
//! | variable | meaning |
//! |---|---|
//! | `KV_BIN` | directory of the `kv-server` to test instead of this build's |
//! | `KV_RELEASED_BIN` | directory of the previous release's programs; enables the mixed-cluster test |
//! | `KV_OLDER_BIN` | directory of the programs of release 0.1.2; enables the test of an upgrade from it |
//! | `KV_HISTORIES` | short histories per linearizability workload |
//! | `KV_COMMANDS` | commands per differential test |
//! | `KV_ELEMENTS` | elements per collection in [`large`] and [`slow_links`] |
//! | `KV_COMPARED_ELEMENTS` | a second size, besides 10,000, at which every collection command is compared |
//! | `KV_JOBS` | jobs per queue test; from 2,000, [`job_queues`] kills five leaders and limits failover times |
//! | `KV_CACHE_MIB` | cache size in [`transactional_faults`], which writes ten times as much |
//! | `KV_LIMIT_MIB` | `max_bytes` in [`eviction`], which writes 20 times as much; from 100, disk use must level off |
//! | `KV_STREAM_ENTRIES` | entries of the long stream in [`streams`]; from 1,000,000, its cost is limited |
//! | `KV_DAMAGE_CASES` | faults that [`damaged_files`] tries in each of its layouts |
//! | `KV_NEWER_REDIS` | a `redis-server` 7.4; enables the comparison of data commands |
//! | `KV_REDIS_8` | a `redis-server` 8.8; enables the comparison of its new commands |
//! | `KV_SEED` | seed of all generators |
//! | `KV_REQUIRE_REDIS` | fail instead of skipping when `redis-server` is not installed |
//!
//! Pass `--nocapture` to see the counts.

mod acl;
mod blocking;
mod checker;
mod collections;
mod command_costs;
mod connection_bursts;
mod containment;
mod damaged_files;
pub mod defaults;
mod differential;
mod eviction;
mod failover;
mod feature_gate;
mod full_disks;
mod functions;
mod histories;
mod impaired;
mod isolation;
mod job_queues;
mod large;
mod large_values;
mod leader_zone;
mod limits;
mod loading;
mod max_bytes;
mod merging;
mod modules;
mod monitoring;
mod moves;
mod newer_commands;
mod notifications;
mod ordering;
mod passwords;
mod pubsub;
mod queues;
mod redirects;
mod regions;
mod repair;
mod replication;
mod resharding;
mod scripting;
mod search;
mod shard_faults;
mod shards;
mod slow_links;
mod small_changes;
mod standalone;
mod streams;
mod time_limits;
mod transactional;
mod transactional_faults;
mod transactional_reads;
mod true_replies;

fn seed() -> u64 {
    kv_test_support::numbers::number("KV_SEED").unwrap_or(1)
}
