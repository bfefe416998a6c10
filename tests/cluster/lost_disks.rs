//! Five nodes lose disks. An operator follows only the steps that status names, and then restores a backup.

use std::collections::BTreeSet;

use kv_core::id::NodeId;
use kv_core::recovery::{PendingStep, Step};
use kv_test_support::cli::{assert_reports, cli, cli_json};
use kv_test_support::files;
use kv_test_support::nodes::{Nodes, TIMING};
use kv_test_support::process::Setup;
use kv_test_support::wait::{until_listening, until_ok, until_true};

const KEYS: usize = 200;
/// An ordinary one, one with a single shard, and one with six.
const DATABASES: [u32; 3] = [0, 1, 2];

async fn filled(count: u32, tables: &str, buckets: &str) -> Nodes {
    let coordination = "replace_after = \"10m\"\n".into();
    let mut nodes = Nodes::prepare_setup(Setup { coordination, ..Nodes::setup(count, &format!("{TIMING}{tables}")) });
    let transactional = "[buckets.db1]\ntransactions = true\n[buckets.db2]\ntransactions = true\nshards = 6\n";
    files::append(&nodes.cluster.path("cluster.toml"), &format!("{transactional}{buckets}"));
    nodes.run_all().await;
    nodes.http(1).until_answers("/health/cluster", 200, "").await;
    for database in DATABASES {
        let writes = Vec::from_iter((0..KEYS).map(|key| format!("SET k{key} v{key}")));
        let replies = nodes.connect_to(1, database).await.pipeline(&writes).await;
        assert!(replies.iter().all(|reply| reply.to_string() == "OK"), "{replies:?}");
    }
    cli(&nodes, "backup saved");
    nodes
}

struct Operator<'a> {
    nodes: &'a mut Nodes,
    /// The nodes whose disk is lost and has not been replaced.
    lost: BTreeSet<u32>,
}

impl Operator<'_> {
    fn lose<'a>(nodes: &'a mut Nodes, ids: &[u32]) -> Operator<'a> {
        nodes.cluster.kill(ids);
        for id in ids {
            nodes.cluster.wipe(*id);
        }
        Operator { nodes, lost: ids.iter().copied().collect() }
    }

    /// Returns the steps that it has taken.
    async fn follow_status(mut self) -> Vec<Step> {
        let mut taken = vec![];
        while let Some(step) = until_ok("status names a step or no problem", async || self.next_step()).await {
            self.take(&step).await;
            taken.push(step);
        }
        self.nodes.http(1).until_answers("/health/cluster", 200, "").await;
        taken
    }

    fn next_step(&self) -> Result<Option<Step>, String> {
        let status = self.nodes.cluster.cli("cluster status")?;
        let problems: Vec<PendingStep> =
            serde_json::from_value(status["recovery"].clone()).map_err(|e| e.to_string())?;
        let is_lost = |node: &NodeId| self.lost.contains(&node.0);
        let Some(first) = problems.first().cloned() else {
            return if self.lost.is_empty() { Ok(None) } else { Err("no problem".into()) };
        };
        match &first.step {
            Step::Start { node } if is_lost(node) => Ok(first.if_lost),
            Step::StartVoters { nodes, .. } if nodes.iter().all(is_lost) => Ok(first.if_lost),
            Step::Wait | Step::Start { .. } | Step::StartVoters { .. } => Err(format!("{problems:?}")),
            _ => Ok(Some(first.step)),
        }
    }

    async fn take(&mut self, step: &Step) {
        match step {
            Step::ReplaceDisk { node } => {
                self.nodes.cluster.run_on_new_disk(node.0);
                self.lost.remove(&node.0);
            }
            Step::RecoverCoordination => {
                let cluster = &mut self.nodes.cluster;
                let survivors = Vec::from_iter(cluster.ids().into_iter().filter(|id| !self.lost.contains(id)));
                cluster.kill(&survivors);
                let (code, output) = cluster.run_to_its_end(survivors[0], &["recover", "--yes"]).await;
                assert_eq!(code, Some(0), "{output}");
                cluster.run(survivors[0]);
                let has_lease = |status: serde_json::Value| status["lease"]["left_ms"] != 0;
                until_true("the recovered node leads", async || cluster.cli("cluster status").is_ok_and(has_lease))
                    .await;
                for id in &survivors[1..] {
                    cluster.run(*id);
                }
            }
            Step::AcceptLoss => {
                assert_reports(self.nodes, "cluster commit --force --yes", false, "");
                assert!(cli(self.nodes, "cluster commit --accept-loss --yes").contains("This gives up"));
            }
            Step::Dismiss { path } => _ = cli(self.nodes, &format!("coord delete {path} --force")),
            other => panic!("lost disks do not need {other:?}"),
        }
    }
}

async fn assert_has_all_keys(nodes: &Nodes, id: u32) {
    for database in DATABASES {
        // Unlike a read, this needs a majority of the primaries.
        let updates = Vec::from_iter((0..KEYS).map(|key| format!("SET k{key} v{key} XX GET")));
        for (key, reply) in nodes.connect_to(id, database).await.pipeline(&updates).await.iter().enumerate() {
            assert_eq!(reply.to_string(), format!("\"v{key}\""), "database {database}");
        }
    }
}

async fn recover_and_restore(mut nodes: Nodes, lost: &[u32]) -> Vec<Step> {
    let steps = Operator::lose(&mut nodes, lost).follow_status().await;
    cli(&nodes, "restore saved");
    assert_has_all_keys(&nodes, 1).await;
    steps
}

fn nodes_of_shard(nodes: &Nodes, bucket: &str) -> Vec<Vec<u32>> {
    let report = cli_json(nodes, &format!("bucket shards {bucket}"));
    let shards = report["shards"].as_array().unwrap();
    shards.iter().map(|shard| serde_json::from_value(shard["nodes"].clone()).unwrap()).collect()
}

#[tokio::test]
async fn one_disk() {
    let steps = recover_and_restore(filled(5, "", "").await, &[1]).await;
    assert_eq!(steps, [Step::ReplaceDisk { node: NodeId(1) }]);
}

#[tokio::test]
async fn two_disks_of_voters() {
    let steps = recover_and_restore(filled(5, "", "").await, &[1, 3]).await;
    assert!(steps.contains(&Step::RecoverCoordination) && !steps.contains(&Step::AcceptLoss), "{steps:?}");
}

#[tokio::test]
async fn three_disks_of_a_partition_and_its_shard() {
    let nodes = filled(5, "", "").await;
    let lost = nodes_of_shard(&nodes, "db1").remove(0);
    assert!(recover_and_restore(nodes, &lost).await.contains(&Step::AcceptLoss));
}

#[tokio::test]
async fn three_disks_of_one_of_several_shards() {
    let nodes = filled(5, "", "").await;
    let lost = nodes_of_shard(&nodes, "db2").remove(0);
    assert!(recover_and_restore(nodes, &lost).await.contains(&Step::AcceptLoss));
}

#[tokio::test]
async fn three_disks_of_all_voters() {
    assert!(recover_and_restore(filled(5, "", "").await, &[1, 2, 3]).await.contains(&Step::RecoverCoordination));
}

#[tokio::test]
async fn all_disks() {
    let mut nodes = filled(5, "", "").await;
    for id in Operator::lose(&mut nodes, &[1, 2, 3, 4, 5]).lost {
        nodes.cluster.run_on_new_disk(id);
    }
    assert_eq!(recover_and_restore(nodes, &[]).await, []);
}

#[tokio::test]
async fn the_last_replica_of_a_shard_is_removed_only_with_an_accepted_loss() {
    let mut nodes = filled(4, "", "[buckets.db3]\ntransactions = true\nshards = 4\nn = 1\n").await;
    let lost = nodes_of_shard(&nodes, "db3").concat().into_iter().max().unwrap();
    nodes.cluster.kill(&[lost]);
    let is_down = |status: serde_json::Value| status["down"][0]["node"] == lost;
    until_true("its session has ended", async || nodes.cluster.cli("cluster status").is_ok_and(is_down)).await;
    cli(&nodes, &format!("cluster remove {lost}"));
    assert_reports(&nodes, "cluster commit --force --yes", false, "of bucket db3");
    assert!(cli(&nodes, "cluster commit --accept-loss --yes").contains("of bucket db3"));
    let steps = Operator::lose(&mut nodes, &[]).follow_status().await;
    assert!(!steps.is_empty() && steps.iter().all(|step| matches!(step, Step::Dismiss { .. })), "{steps:?}");
    nodes.connect_to(1, 3).await.expect("DBSIZE", "0").await;
    assert_has_all_keys(&nodes, 1).await;
}

#[tokio::test]
async fn a_new_disk_is_ready_once_another_node_can_stop() {
    let mut nodes = filled(3, "[transfer]\nbytes_per_s_max = 10000\n", "").await;
    Operator::lose(&mut nodes, &[3]);
    nodes.cluster.run_on_new_disk(3);
    until_listening(&nodes.http(3).0).await;
    nodes.http(3).until_answers("/health/ready", 503, "copying its data").await;
    assert!(!cli(&nodes, "status").to_lowercase().contains("node 0"));
    cli(&nodes, "cluster rate --transfer 32MiB");
    nodes.http(3).until_answers("/health/ready", 200, "").await;
    nodes.cluster.stop(2).await;
    assert_has_all_keys(&nodes, 1).await;
}
