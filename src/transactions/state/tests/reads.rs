//! Which reads may leave before the uncommitted batches.

use super::*;

/// A leader with one step each in its committed, proposed and open layer.
fn leader(committed: &str, proposed: &str, open: &str) -> Executor<()> {
    let layers = layers(&Disk::default());
    let mut executor = Executor::new(1, settings(), layers.clone(), 0);
    let (batch, _) = run(&mut executor, [job(committed, 1, 0)]);
    assert!(layers.lock().apply(1, &batch.unwrap(), vec![]));
    run(&mut executor, [job(proposed, 2, 0)]);
    executor.push(job(open, 3, 0));
    executor.run(Input::default());
    executor
}

fn busy_leader() -> Executor<()> {
    leader("set a never,set b never,set c never,set brief 10", "take b,set p never", "take c,set o never")
}

fn dependency(mut executor: Executor<()>, step: &str) -> Dependency {
    let input = Input { now_ms: 20, ..Input::default() };
    let job = job(step, 4, 0);
    let immediate = executor.read_now(job.origin, &job.request, input).map(Outcome::Replies);
    executor.push(job);
    executor.run(input);
    let read = executor.take_reads().pop();
    let committed = read.as_ref().filter(|read| read.dependency == Dependency::Committed);
    assert_eq!(immediate.as_ref(), committed.map(|read| &read.outcome), "{step}");
    read.map_or(Dependency::Open, |read| read.dependency)
}

#[test]
fn a_read_depends_on_the_newest_layer_that_it_has_seen() {
    for (expected, steps) in [
        (Dependency::Committed, &["exists a", "exists missing", "take missing", "watch a", "watch missing"][..]),
        (Dependency::Proposed, &["exists p", "exists b", "exists p,exists a", "watch p"]),
        (Dependency::Open, &["exists o,exists p", "exists c", "exists brief", "count", "list", "take a", "watch b"]),
    ] {
        for step in steps {
            assert_eq!(dependency(busy_leader(), step), expected, "{step}");
        }
    }
}

#[test]
fn every_read_waits_for_a_flush() {
    assert_eq!(dependency(leader("set a never", "flush", "set b never"), "exists a"), Dependency::Open);
}

#[test]
fn an_early_watch_counts_only_committed_creations() {
    let mut executor = busy_leader();
    executor.push(job("watch missing", 4, 0));
    executor.run(Input::default());
    assert_eq!(replies(executor.take_reads()), ["Absent { creations: 4 }"]);
}

#[test]
fn a_recorded_reply_waits_for_its_write() {
    let mut executor = busy_leader();
    executor.push(job("take c,set o never", 3, 1));
    executor.run(Input::default());
    assert!(executor.take_reads().is_empty());
}
