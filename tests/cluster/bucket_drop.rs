//! `kv-cli bucket drop`.

use kv_test_support::cli::{assert_reports, cli, cli_json};
use kv_test_support::nodes::Nodes;

#[tokio::test]
async fn a_bucket_of_each_kind_is_dropped_and_restored() {
    let mut nodes = Nodes::start(3).await;
    cli(&nodes, "bucket set default databases_on_demand=2");
    let kinds = [(1, "transactions=false"), (2, "collections=merge"), (3, "transactions=true shards=2")];
    for (database, kind) in kinds {
        cli(&nodes, &format!("bucket set db{database} {kind}"));
        nodes.connect_to(1, database).await.expect("SET a 1; HSET hash f v; DBSIZE", "2").await;
    }
    cli(&nodes, "backup monday");
    assert_reports(&nodes, "bucket drop db3 --json", false, "requires confirmation");
    assert_reports(&nodes, "bucket drop default --yes", false, "was not dropped");

    for (database, _) in kinds {
        let properties = || cli_json(&nodes, "bucket list")["buckets"][format!("db{database}")].take();
        let before = properties();
        let mut redis = nodes.connect_to(2, database).await;
        redis.expect("GET a", "1").await;
        for exists in [true, false] {
            assert_eq!(cli_json(&nodes, &format!("bucket drop db{database} --yes"))["dropped"], exists);
        }
        assert!(properties().is_null());
        redis.expect("DBSIZE", "0").await;
        cli(&nodes, &format!("restore monday --bucket db{database}"));
        redis.expect("HGET hash f", "v").await;
        assert_eq!(properties(), before);
    }
    assert_eq!(cli_json(&nodes, "status")["recovery"].as_array().map(Vec::len), Some(0));

    // The refusal comes before any delete.
    nodes.cluster.stop(3).await;
    assert_reports(&nodes, "bucket drop db1 --yes", false, "node 3 is down");
    nodes.connect_to(1, 1).await.expect("GET a", "1").await;
}
