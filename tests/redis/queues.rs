//! Job queues and other libraries, with the producer on node 1 and the consumer on node 2 while node 3 restarts.

use std::cell::Cell;
use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use kv_test_support::libraries::{SCRIPTS, command, has, libraries};
use kv_test_support::nodes::Nodes;
use kv_test_support::numbers::number;
use kv_test_support::resp::{Redis, Reply, leaves};

/// The time that node 3 stays up, and down, so that jobs also run between its restarts.
const PAUSE: Duration = Duration::from_millis(300);

fn jobs() -> usize {
    number("KV_JOBS").unwrap_or(50) as usize
}

/// Restarts node 3 gracefully until `is_done`, which is given the number of restarts so far. Returns that number.
async fn restart_until(nodes: &mut Nodes, mut is_done: impl FnMut(usize) -> bool) -> usize {
    let mut restarts = 0;
    while !is_done(restarts) {
        assert!(nodes.cluster.stop(3).await.success());
        tokio::time::sleep(PAUSE).await;
        nodes.run_all().await;
        tokio::time::sleep(PAUSE).await;
        restarts += 1;
    }
    restarts
}

#[tokio::test]
async fn no_job_is_lost_or_repeated_during_graceful_restarts() {
    // Enough queues that node 3 is the first primary of some.
    const QUEUES: usize = 8;
    let mut nodes = Nodes::start(3).await;
    let [mut producer, popper, mover] = [nodes.connect(1).await, nodes.connect(2).await, nodes.connect(2).await];
    let (pushed, is_pushing) = (Cell::new(0), Cell::new(true));
    let restart = async {
        let restarts = restart_until(&mut nodes, |restarts| restarts >= 2 && pushed.get() >= jobs()).await;
        is_pushing.set(false);
        restarts
    };
    let has_pushed_all = Cell::new(false);
    let produce = async {
        while is_pushing.get() {
            let job = pushed.replace(pushed.get() + 1);
            let reply = producer.last_reply(&format!("LPUSH queue{} {job:0200}", job % QUEUES)).await;
            assert!(reply.parse::<u32>().is_ok(), "job {job}: {reply}");
        }
        has_pushed_all.set(true);
    };
    let consume = async |mut redis: Redis, pops: Vec<String>| {
        let mut jobs = vec![];
        loop {
            let (was_complete, before) = (has_pushed_all.get(), jobs.len());
            for pop in &pops {
                match redis.pipeline(&[pop]).await.remove(0) {
                    Reply::Null => {}
                    Reply::Error(error) => panic!("{pop}: {error}"),
                    reply => {
                        let job = leaves(&reply).pop().unwrap();
                        if pop.starts_with("BLMOVE") {
                            redis.expect(&format!("LREM working 0 {job}"), "1").await;
                        }
                        jobs.push(job.parse::<usize>().unwrap());
                    }
                }
            }
            if was_complete && jobs.len() == before {
                return jobs;
            }
        }
    };
    let queues = Vec::from_iter((0..QUEUES).map(|index| format!("queue{index}")));
    let pop = consume(popper, vec![format!("BRPOP {} 0.2", queues.join(" "))]);
    let moves = queues.iter().map(|queue| format!("BLMOVE {queue} working RIGHT LEFT 0.02")).collect();
    let (restarts, (), popped, moved) = tokio::join!(restart, produce, pop, consume(mover, moves));
    println!("{} jobs, of which {} were moved, during {restarts} restarts", pushed.get(), moved.len());
    let mut deliveries = vec![0; pushed.get()];
    popped.into_iter().chain(moved).for_each(|job| deliveries[job] += 1);
    let wrong = Vec::from_iter(deliveries.into_iter().enumerate().filter(|(_, count)| *count != 1));
    assert_eq!(wrong, [], "jobs and how often they were delivered");
    producer.expect(&format!("EXISTS working {}", queues.join(" ")), "0").await;
}

#[tokio::test]
async fn libraries_work_across_nodes_during_graceful_restarts() {
    let Some(libraries) = libraries() else { return };
    let mut nodes = Nodes::start(3).await;
    let mut scripts = vec![("python3", "redis_huey.py"), ("node", "redis_socketio.cjs")];
    scripts.extend(has("ruby", &["-rsidekiq", "-e", ""]).then_some(("ruby", "redis_sidekiq.rb")));
    for (database, (program, script)) in scripts.into_iter().enumerate() {
        let log_path = nodes.cluster.path(&format!("{script}.log"));
        let (log, mut command) = (File::create(&log_path).unwrap(), command(program, &libraries));
        command.arg(Path::new(SCRIPTS).join(script)).stdout(log.try_clone().unwrap()).stderr(log);
        command.args([1, 2].map(|id| format!("redis://{}/{database}", nodes.address(id)))).arg(jobs().to_string());
        // Each script gives up when it makes no progress.
        let mut child = command.spawn().unwrap();
        let restarts = restart_until(&mut nodes, |_| child.try_wait().unwrap().is_some()).await;
        let output = fs::read_to_string(log_path).unwrap();
        assert!(child.wait().unwrap().success() && output.ends_with("ok\n"), "{script}: {output}");
        println!("{script}: {} jobs during {restarts} restarts", jobs());
    }
}
