//! The `kv-cli cluster` commands that precede a commit: staging, planning and refusals.

use kv_test_support::cli::Cli;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::wait::{until, until_true};
use serde_json::{Value, json};

/// Starts three nodes that have all partitions, and node 4, which has joined but has none.
async fn with_a_guest() -> (Cluster, Cli) {
    let mut nodes = Cluster::start().await;
    let id = nodes.add(1);
    nodes.restart(id).await;
    let cli = Cli::of(&nodes);
    until("everybody knows the guest", async || {
        let status = cli.json(&["cluster", "status"]);
        let guest = status["members"].as_array()?.iter().find(|member| member["node"] == json!(4))?.clone();
        (guest["standing"] == json!("guest") && guest["liveness"].get("live").is_some()).then_some(())
    })
    .await;
    (nodes, cli)
}

/// Asserts that the command is refused, and returns its standard error.
fn refused(cli: &Cli, arguments: &[&str]) -> String {
    let (code, _, error) = cli.run(arguments);
    assert_eq!(code, 2, "{arguments:?}: {error}");
    // A confirmation prompt may precede the error.
    assert!(error.lines().any(|line| line.starts_with("error: ")), "{error}");
    error
}

fn row(plan: &Value, node: u32) -> &Value {
    plan["nodes"].as_array().unwrap().iter().find(|row| row["node"] == json!(node)).unwrap()
}

#[tokio::test]
async fn changes_are_staged_planned_and_cleared() {
    let (_nodes, cli) = with_a_guest().await;
    assert!(cli.prints(&["cluster", "status"]).contains("kv-cli cluster join 4"));
    let staged = cli.prints(&["cluster", "join", "4"]);
    assert!(staged.starts_with("staged:\n  node 4 joins\nNothing moves yet"), "{staged}");
    assert!(cli.prints(&["cluster", "status"]).contains("One action is staged and not committed"));

    let plan = cli.json(&["cluster", "plan"]);
    // 64 partitions with three replicas make 48 for each of four nodes. No replica moves unnecessarily.
    assert_eq!((&plan["replicas"], &plan["fewest"]["replicas"]), (&json!(48), &json!(48)));
    assert_eq!((&row(&plan, 4)["owned"], &row(&plan, 1)["owned"]), (&json!([0, 48]), &json!([64, 48])));
    assert_eq!(row(&plan, 4)["standing"], json!(["guest", "owner"]));
    assert!(row(&plan, 4)["arriving_bytes"].is_u64(), "{plan}");
    let text = cli.prints(&["cluster", "plan"]);
    assert!(
        text.contains("fallback -> primary") && text.ends_with("`kv-cli cluster commit` starts the rebalance.\n"),
        "{text}"
    );
    let explained = cli.json(&["ring", "--explain", "--plan"]);
    assert_eq!((&explained["moved"], &explained["unfairness"]), (&json!(48), &json!(0.0)));

    let weighed = cli.json(&["cluster", "set", "4", "--weight", "50", "--zone", "b"]);
    assert_eq!(weighed["actions"].as_array().unwrap().len(), 2);
    let left = cli.prints(&["cluster", "leave", "4"]);
    assert!(left.contains("instead of:\n  node 4 joins\n"), "{left}");
    assert!(cli.prints(&["cluster", "clear"]).contains("  node 4 leaves\n"));
    assert_eq!(cli.prints(&["cluster", "clear"]), "nothing was staged\n");
    assert!(refused(&cli, &["cluster", "commit", "--yes"]).contains("nothing would change"));
    assert_eq!(cli.run(&["cluster", "watch"]).0, 1, "there never was a change");
}

#[tokio::test]
async fn what_would_do_harm_is_refused_and_says_what_to_do() {
    let (_nodes, cli) = with_a_guest().await;
    let harm: [(&[&str], &str, &str); 2] = [
        (&["leave", "3"], "each partition would have 2 replicas", "--force"),
        (&["remove", "3"], "node 3 is alive", "cluster leave 3"),
    ];
    // Actions that no plan could include are refused at staging.
    let nonsense: [(&[&str], &str, &str); 4] = [
        (&["leave", "9"], "node 9 is not a cluster member", "kv-server --join"),
        (&["join", "9"], "node 9 is not a cluster member", "kv-server --join"),
        (&["join", "3"], "node 3 is in the ring already", "cluster status"),
        (&["replace", "3", "--by", "1"], "node 1 is in the ring already", "cluster status"),
    ];
    for (arguments, reason, remedy) in nonsense {
        let said = refused(&cli, &[&["cluster"], arguments].concat());
        assert!(said.contains(reason) && said.contains(remedy), "{said}");
    }
    for (arguments, reason, remedy) in harm {
        cli.prints(&[&["cluster"], arguments].concat());
        let (code, plan, _) = cli.run(&["cluster", "plan"]);
        assert!(code == 2 && plan.contains(reason) && plan.contains(remedy), "{plan}");
        assert!(refused(&cli, &["cluster", "commit", "--yes"]).contains(reason));
        cli.prints(&["cluster", "clear"]);
    }
    cli.prints(&["cluster", "leave", "3"]);
    cli.prints(&["cluster", "join", "4"]);
    let unasked = refused(&cli, &["cluster", "commit"]);
    assert!(unasked.contains("--yes"), "nobody can be asked: {unasked}");
    let alive = refused(&cli, &["cluster", "forget", "3", "--yes"]);
    assert!(alive.contains("there is no offline store of node 3"), "{alive}");
    assert_eq!(cli.run(&["cluster", "turn-back", "--yes"]).0, 1, "nothing runs");
    let after = cli.prints(&["cluster", "auto-remove", "2h"]);
    assert_eq!(after, "nodes that are down for 2h 0m are removed automatically\n");
}

#[tokio::test]
async fn a_store_can_be_forgotten_as_soon_as_its_removal_is_committed() {
    let mut nodes = Cluster::start_with(Setup { partitions: 8, sync: "never", ..Setup::default() }).await;
    let cli = Cli::of(&nodes);
    nodes.stop(3).await;
    let status =
        async |words: &str| until_true(words, async || cli.run(&["cluster", "status"]).1.contains(words)).await;
    status("It is not removed automatically: each partition would have 2 replicas").await;
    cli.prints(&["cluster", "remove", "3"]);
    assert!(refused(&cli, &["cluster", "forget", "3", "--yes"]).contains("commit that first"));
    cli.prints(&["cluster", "commit", "--force", "--yes"]);
    cli.prints(&["cluster", "forget", "3", "--yes"]);
    status("partitions have only 2 of 3 primaries").await;
}

/// Removes node 3 of three, and waits until status names the step that replaces it.
async fn with_too_few_primaries() -> (Cluster, Cli) {
    let mut nodes = Cluster::start_with(Setup { partitions: 8, sync: "never", ..Setup::default() }).await;
    let cli = Cli::of(&nodes);
    nodes.stop(3).await;
    cli.prints(&["cluster", "remove", "3"]);
    cli.prints(&["cluster", "commit", "--force", "--yes"]);
    until_steps(&cli, json!([{ "start": { "node": 3 } }, { "join_nodes": { "needed": 1, "fallbacks": [] } }])).await;
    (nodes, cli)
}

fn steps(status: &Value) -> Option<Value> {
    Some(status["recovery"].as_array()?.iter().map(|problem| problem["step"].clone()).collect())
}

async fn until_steps(cli: &Cli, expected: Value) {
    let are_named = async || steps(&cli.json(&["cluster", "status"])).as_ref() == Some(&expected);
    until_true(&format!("status names {expected}"), are_named).await;
}

#[tokio::test]
async fn status_names_the_nodes_to_join_after_a_forced_removal() {
    let (mut nodes, cli) = with_too_few_primaries().await;
    let text = cli.prints(&["cluster", "status"]);
    assert!(text.contains("start another node") && text.contains("cluster join NODE"), "{text}");
    cli.prints(&["cluster", "forget", "3", "--yes"]);
    let id = nodes.add(1);
    nodes.run(id);
    until_steps(&cli, json!([{ "join_nodes": { "needed": 1, "fallbacks": [4] } }])).await;
    let text = cli.prints(&["cluster", "status"]);
    assert!(!text.contains("start another node") && text.contains("cluster join 4"), "{text}");
    cli.prints(&["cluster", "join", "4"]);
    cli.prints(&["cluster", "commit", "--yes"]);
    until_steps(&cli, json!([])).await;
}

#[tokio::test]
async fn a_lower_replication_factor_also_ends_the_lack_of_primaries() {
    let (_nodes, cli) = with_too_few_primaries().await;
    cli.prints(&["cluster", "replication", "2"]);
    cli.prints(&["cluster", "commit", "--yes"]);
    until_steps(&cli, json!([{ "start": { "node": 3 } }])).await;
}
