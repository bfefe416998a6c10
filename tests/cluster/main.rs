//! End-to-end tests of whole clusters, with real processes, sockets and disks.

#[path = "../support/backup.rs"]
mod backup;
#[path = "../support/failing.rs"]
mod failing;
#[path = "../nookeeper/history/mod.rs"]
mod history;
#[path = "../support/http.rs"]
mod http_client;
#[path = "../support/inspection.rs"]
mod inspection;
#[path = "../nookeeper/invariants/mod.rs"]
mod invariants;
#[path = "../nookeeper/linear/mod.rs"]
mod linear;
#[path = "../support/load.rs"]
mod load;
#[path = "../nookeeper/lock.rs"]
mod lock;
#[path = "../support/loss.rs"]
mod loss;
#[path = "../support/moving.rs"]
mod moving;
#[path = "../support/native.rs"]
mod native;
#[path = "../support/numbers.rs"]
mod numbers;
#[path = "../support/powerloss.rs"]
mod powerloss;
#[path = "../support/process.rs"]
mod process;
#[path = "../support/resp.rs"]
mod redis;
#[path = "../support/ring.rs"]
mod ring;
#[path = "../support/skip.rs"]
mod skip;
#[path = "../chaos/disk.rs"]
mod small_disk;
#[path = "../support/story.rs"]
mod story;
#[path = "../support/strict.rs"]
mod strict;
#[path = "../support/wait.rs"]
mod wait;
#[path = "../support/zookeeper.rs"]
mod zookeeper;

mod advice;
mod alerts;
mod all_killed;
mod all_restarted;
mod backed_up;
mod backup_faults;
mod backup_series;
mod bad_input;
mod bucket_restore;
mod certificates;
mod clients;
mod clocks;
mod cloned;
mod collections;
mod command_line;
mod conditional;
mod coordination;
mod deployed;
mod described;
mod disk_trouble;
mod encrypted;
mod expired;
mod fallback;
mod following;
mod following_faults;
mod from_redis;
mod granted;
mod grown;
mod hinted;
mod http;
mod import_options;
mod importing;
mod in_process;
mod joining;
mod leader_killed;
mod leases;
mod left_and_lost;
mod left_while_down;
mod listing;
mod listing_long;
mod liveness;
mod made_apart;
mod majority_down;
mod manual;
mod manual_links;
mod metrics;
mod moved;
mod moving_killed;
mod moving_ring;
mod native_client;
mod not_mounted;
mod not_ready;
mod one_killed;
mod one_paused;
mod operations;
mod overloaded;
mod overslept;
mod power_loss;
mod rdb;
mod readdressed;
mod readiness;
mod reaped;
mod recovered;
mod redundancy;
mod repaired;
mod replication_factor;
mod resp;
mod restored;
mod rolled_back;
mod rolling_restart;
mod s3;
mod siblings;
mod slow_start;
mod staged_changes;
mod streams;
mod transactional;
mod transfers;
mod turned_back;
mod upgrade;
mod wiped;
mod with_zookeeper;
