//! Runs fresh seeds until the time is up. Each gets a process, because a process can run only one simulation at a time,
//! and so that an abort or an endless loop fails only that seed.

use std::io::{Read, Seek};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use kv_test_support::lock::lock;
use kv_test_support::numbers::number;

use super::{archive, lasting, plans, recovery, replay, resharding, undo};
use crate::recorder::Counts;

/// For one seed, including its shrinking.
const TIME_LIMIT: Duration = Duration::from_secs(600);
const COUNT_SEPARATOR: &str = " x ";

pub fn print_counts(counts: &Counts) {
    for (name, count) in counts {
        println!("{count:>8}{COUNT_SEPARATOR}{name}");
    }
}

fn parse_count(line: &str) -> Option<(&str, u64)> {
    let (count, name) = line.split_once(COUNT_SEPARATOR)?;
    Some((name, count.trim().parse().ok()?))
}

/// Returns whether the seed passes, and its output.
fn run_process(seed: u64) -> std::io::Result<(bool, String)> {
    let mut file = tempfile::tempfile()?;
    let mut child = Command::new(std::env::current_exe()?)
        .args(["explore::one_seed", "--exact", "--ignored", "--nocapture", "--quiet"])
        .env("KV_SIM_SEED", seed.to_string())
        .env("RUST_BACKTRACE", "0")
        .stdout(file.try_clone()?)
        .stderr(file.try_clone()?)
        .spawn()?;
    let deadline = Instant::now() + TIME_LIMIT;
    while child.try_wait()?.is_none() {
        if Instant::now() > deadline {
            child.kill()?;
        }
        thread::sleep(Duration::from_millis(10));
    }
    let status = child.wait()?;
    let mut output = String::new();
    file.rewind()?;
    file.read_to_string(&mut output)?;
    // The test harness's own summary says nothing new.
    output = output.replace("running 1 test\n", "");
    output.truncate(output.find("\nfailures:").unwrap_or(output.len()));
    if !status.success() && !output.contains(&replay(seed)) {
        output += &format!("seed {seed} FAILS\nits process ended with {status}\nagain: {}", replay(seed));
    }
    Ok((status.success(), output))
}

#[test]
#[ignore = "run by `make explore`"]
fn fresh_seeds_pass() {
    let deadline = Instant::now() + Duration::from_secs(60 * number("KV_SIM_MINUTES").unwrap_or(1));
    let cores = thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    let first = number("KV_SIM_SEED").unwrap_or_else(|| UNIX_EPOCH.elapsed().unwrap().as_millis() as u64);
    println!("exploring from seed {first}");
    let next = AtomicU64::new(first);
    let labels = plans::labels().chain(recovery::labels()).chain(lasting::labels()).chain(archive::labels());
    let labels = labels.chain(resharding::labels()).chain(undo::labels());
    let counts = Mutex::new(Counts::from_iter(labels.map(|label| (label, 0))));
    let failed = Mutex::new(vec![]);
    let work = || {
        while Instant::now() < deadline {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            let (passes, output) = run_process(seed).expect("the test can run its own executable");
            for (name, count) in output.lines().filter_map(parse_count) {
                *lock(&counts).entry(name.into()).or_default() += count;
            }
            if !passes {
                println!("{}", Vec::from_iter(output.lines().filter(|line| parse_count(line).is_none())).join("\n"));
                lock(&failed).push(seed);
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..number("KV_SIM_JOBS").unwrap_or(cores) {
            scope.spawn(work);
        }
    });
    print_counts(&lock(&counts));
    let failed = lock(&failed);
    println!("{} seeds from {first}, of which {} failed", next.into_inner() - first, failed.len());
    assert!(failed.is_empty(), "seeds {failed:?} fail");
}
