//! After one fault in one file or folder, an operator who follows the advice gets every intact key back.
//!
//! The first round of writes is in the tables and in the journal. The second one is only in the journal, or in both. So
//! a fault destroys no write, unless it hits that only copy.

use std::collections::BTreeSet;

use kv_test_support::cli::cli;
use kv_test_support::programs::run;
use serde_json::Value;

use super::rescue::{OUTDATED_WARNING, run_server};
use super::*;

#[derive(Clone, Copy, Debug)]
enum Damage {
    Fault(Fault),
    OlderVersion,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SecondRound {
    OnlyInJournal,
    Flushed,
}

/// Killed nodes, of which node 2 lacks the second round. `older` has their files from before that round.
async fn prepare(count: u32, second_round: SecondRound) -> Nodes {
    let mut nodes = flushed_nodes(count, "").await;
    copy(&nodes.cluster.data(count), &nodes.cluster.path("older"));
    for id in (1..=count).filter(|id| *id != 2) {
        nodes.cluster.run(id);
    }
    nodes.cluster.wait_until_ready().await;
    // Each write gets a batch of its own, so that one damaged byte destroys at most one.
    for database in DATABASES {
        let mut redis = nodes.connect_to(1, database).await;
        until_true("the bucket takes writes", async || redis.last_reply("SET ready 1").await == "OK").await;
        for key in (0..KEYS).step_by(2) {
            redis.expect(&format!("SET {key} {}", value(key, 1)), "OK").await;
            redis.expect(&format!("HSET hash {key} {}", value(key, 1)), "0").await;
        }
    }
    match second_round {
        SecondRound::OnlyInJournal => nodes.cluster.stop_all(Signal::KILL),
        SecondRound::Flushed => kill_and_flush(&mut nodes, count),
    }
    nodes
}

/// The paths are relative to the data directory. A journal and an older folder come first, so that every run has them.
fn list_cases(nodes: &Nodes, id: u32, rng: &mut StdRng) -> Vec<(PathBuf, Damage)> {
    let data = nodes.cluster.data(id);
    let older = nodes.cluster.path("older");
    let paths = Vec::from_iter(files(&data).iter().map(|path| path.strip_prefix(&data).unwrap().to_path_buf()));
    let mut cases = vec![];
    for path in &paths {
        cases.extend(Fault::ALL.map(|fault| (path.clone(), Damage::Fault(fault))));
    }
    let changed = paths.iter().filter(|path| fs::read(data.join(path)).ok() != fs::read(older.join(path)).ok());
    let replaceable = BTreeSet::from_iter(changed.flat_map(|path| path.ancestors()));
    for path in replaceable.into_iter().filter(|path| *path != Path::new("") && older.join(path).exists()) {
        cases.push((path.into(), Damage::OlderVersion));
    }
    cases.shuffle(rng);
    let journal = cases.iter().position(|(path, _)| path.ends_with("0.jnl")).unwrap();
    cases.swap(0, journal);
    let folder = cases.iter().position(|(path, _)| data.join(path).is_dir()).unwrap();
    cases.swap(1, folder);
    cases
}

/// Damages the last node.
async fn damage_each_file(count: u32, second_round: SecondRound) {
    let mut nodes = prepare(count, second_round).await;
    let intact = nodes.cluster.path("intact");
    copy(&nodes.cluster.root(), &intact);
    let mut rng = StdRng::seed_from_u64(crate::redis::seed());
    let cases_max = number("KV_DAMAGE_CASES").unwrap_or(4) as usize;
    for (path, damage) in list_cases(&nodes, count, &mut rng).into_iter().take(cases_max) {
        print!("{damage:?} {}: ", path.display());
        let file = nodes.cluster.data(count).join(&path);
        match damage {
            Damage::Fault(fault) => fault.inject(&file, &mut rng),
            Damage::OlderVersion => replace(&nodes.cluster.path("older").join(&path), &file),
        }
        fs::write(nodes.cluster.log_path(count), "").unwrap();
        if count == 1 {
            let is_only_copy = second_round == SecondRound::OnlyInJournal && path.ends_with("0.jnl");
            let destroys_writes = is_only_copy || path == Path::new("engine");
            recover_only_node(&mut nodes, destroys_writes.then_some(damage)).await;
        } else {
            recover_replica(&mut nodes, count).await;
        }
        assert!(!nodes.cluster.log(count).contains("panicked"));
        nodes.cluster.stop_all(Signal::KILL);
        replace(&intact, &nodes.cluster.root());
    }
}

/// The steps of status that ask for more than waiting or reading a report.
fn next_steps(nodes: &Nodes) -> Result<Vec<Value>, String> {
    let problems = nodes.cluster.cli("status")?["recovery"].as_array().cloned().ok_or("no node has answered")?;
    let steps = problems.into_iter().map(|problem| problem["step"].clone());
    Ok(steps.filter(|step| step.get("dismiss").is_none()).collect())
}

/// Returns what the exit error or status says, or `None` if the node serves every key and needs no step.
async fn start_only_node(nodes: &mut Nodes) -> Option<String> {
    nodes.cluster.run(1);
    until_ok("the node exits, names a step or serves every key", async || {
        if let Some((_, status)) = nodes.cluster.ended() {
            assert!(!status.success());
            return Ok(Some(nodes.cluster.log_tail(1, 1)));
        }
        let errors = read(nodes, 1, 2).await.ok_or("the node does not serve")?;
        let steps = next_steps(nodes)?;
        if steps.iter().any(|step| step.get("replace_disk").is_some() || step == "accept_loss") {
            return Ok(Some(cli(nodes, "cluster status")));
        }
        if errors.is_empty() && steps.is_empty() { Ok(None) } else { Err(format!("{steps:?} {:?}", errors.first())) }
    })
    .await
}

/// `loss` is the damage if it has hit the only copy of some writes.
async fn recover_only_node(nodes: &mut Nodes, loss: Option<Damage>) {
    let Some(advice) = start_only_node(nodes).await else { return println!("served") };
    nodes.cluster.stop_all(Signal::KILL);
    let data = nodes.cluster.data(1).display().to_string();
    let advice = Vec::from_iter(advice.split_whitespace()).join(" ").replace("DIRECTORY", &data);
    let command = format!("rescue {data} --to rescued");
    assert!(advice.contains(&format!("kv-server {command}")), "{advice}");
    remove(&nodes.cluster.path("rescued"));
    let (code, steps, warnings) = run_server(nodes, &command);
    assert!([0, 2].contains(&code), "{warnings}");

    let moved = steps.lines().find_map(|line| line.split_once(": mv ")).expect("a step moves the directory").1;
    assert!(Command::new("mv").args(moved.split(' ')).status().unwrap().success());
    assert!(steps.contains("--new-disk") && steps.contains("kv-cli restore rescued"), "{steps}");
    nodes.cluster.run_on_new_disk(1);
    nodes.cluster.wait_until_ready().await;
    let (restored, _, errors) = run(&mut nodes.cli(&["restore", "rescued"]));
    assert_eq!(restored, code, "{errors}");

    let outdated = outdated_writes(nodes, &warnings).await;
    println!("rescued with exit code {code} and {} outdated keys", outdated.len());
    assert!(outdated.is_empty() || code == 2 && warnings.contains(OUTDATED_WARNING), "{outdated:?}: {warnings}");
    let writes = DATABASES.len() * KEYS as usize;
    match loss {
        None => assert!(outdated.is_empty() && !warnings.contains("a part of"), "{outdated:?}: {warnings}"),
        Some(Damage::Fault(Fault::Corrupt)) => assert!(outdated.len() <= 1, "{outdated:?}"),
        // The journal has ended early.
        Some(_) => assert!(outdated.iter().copied().eq(writes - outdated.len()..writes), "{outdated:?}"),
    }
}

/// The positions in the second round of the writes that are lost. Panics if any other key is missing or wrong.
async fn outdated_writes(nodes: &Nodes, warnings: &str) -> Vec<usize> {
    let mut outdated = vec![];
    for (number, database) in DATABASES.into_iter().enumerate() {
        let gets = (0..KEYS).flat_map(|key| ["GET", "HGET hash"].map(|get| format!("{get} {key}")));
        let gets = Vec::from_iter(gets);
        let replies = nodes.connect_to(1, database).await.pipeline(&gets).await;
        // A collection is saved whole or not at all.
        let lacks_hash = warnings.contains("a part of 1 key is unreadable: hash");
        for (at, reply) in replies.into_iter().enumerate() {
            let key = at as u32 / 2;
            let is_rewritten = key.is_multiple_of(2);
            let has_round = |round| reply == Reply::Bulk(value(key, round).into());
            if has_round(is_rewritten.into()) || lacks_hash && at % 2 == 1 && !matches!(reply, Reply::Bulk(_)) {
                continue;
            }
            assert!(has_round(0), "{} in database {database}: {reply}: {warnings}", gets[at]);
            outdated.push(number * KEYS as usize + key as usize + at % 2);
        }
    }
    outdated
}

async fn recover_replica(nodes: &mut Nodes, damaged: u32) {
    // The damaged node must give no wrong answer while the only other running node lacks the second round.
    nodes.cluster.run(2);
    nodes.cluster.run(damaged);
    until_true("the node exits, serves or reports damage", async || {
        let errors = read(nodes, damaged, 2).await;
        let log = nodes.cluster.log(damaged);
        let is_reported = log.contains("is damaged: ") || log.contains("this node keeps what is readable");
        is_reported || errors == Some(vec![]) || nodes.cluster.ended().is_some()
    })
    .await;
    assert!(!is_quarantined(nodes, damaged), "no running node has the second round of writes");

    nodes.cluster.run(1);
    let mut outcome = "recovered by itself";
    until_ok("the cluster is healthy", async || {
        let must_replace = match nodes.cluster.ended() {
            Some((id, status)) => {
                let advice = nodes.cluster.log_tail(id, 1);
                assert!(id == damaged && !status.success() && advice.contains("--new-disk"), "{status}: {advice}");
                nodes.cluster.take_exited();
                true
            }
            None if next_steps(nodes)?.iter().any(|step| step["replace_disk"]["node"] == damaged) => {
                nodes.cluster.kill(&[damaged]);
                true
            }
            None => false,
        };
        if must_replace {
            assert_eq!(std::mem::replace(&mut outcome, "replaced"), "recovered by itself");
            nodes.cluster.wipe(damaged);
            nodes.cluster.run_on_new_disk(damaged);
        }
        let errors = read(nodes, damaged, 2).await.ok_or("the node does not serve")?;
        let steps = next_steps(nodes)?;
        if errors.is_empty() && steps.is_empty() { Ok(()) } else { Err(format!("{steps:?} {:?}", errors.first())) }
    })
    .await;
    for id in nodes.cluster.ids() {
        until_readable(nodes, id, 2).await;
    }
    println!("{outcome}");
}

#[tokio::test]
async fn a_single_node_keeps_every_intact_key_of_its_journal() {
    damage_each_file(1, SecondRound::OnlyInJournal).await;
}

#[tokio::test]
async fn a_single_node_keeps_every_intact_key_of_its_tables() {
    damage_each_file(1, SecondRound::Flushed).await;
}

#[tokio::test]
async fn three_nodes_keep_every_key() {
    damage_each_file(3, SecondRound::Flushed).await;
}
