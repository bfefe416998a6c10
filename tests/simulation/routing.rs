//! Messages and wake-ups go only to the nodes that have asked for them, so these scripts race with that request.
//!
//! - A confirmed subscription receives every later message, also if its link to the publisher was down.
//! - A blocked client receives an element within a second, whenever that was pushed.

use std::rc::Rc;
use std::time::Duration;

use kv_core::mutants::Mutant;
use kv_test_support::resp::Redis;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{sleep, timeout};

use crate::cluster::RESP_PORT;
use crate::mutants::run_mutant;
use crate::plan::{Plan, Script};
use crate::redis_workload::KEY_PREFIX;
use crate::run::run_checked;
use crate::seeds::seeds;

const NODES: u32 = 6;

impl Plan {
    /// Only the script runs, without the nemesis.
    pub fn scripted(seed: u64, nodes: u32, script: Script) -> Plan {
        let mut plan = Plan { nodes, script: Some(script), repair_ms: None, session_ms: 10_000, ..Plan::of(seed) };
        (plan.temper.faults, plan.temper.forget, plan.habits.duration) = (vec![], None, Duration::ZERO);
        plan
    }
}

pub async fn connect(node: u32) -> Redis {
    Redis::connect(&format!("n{node}:{RESP_PORT}")).await
}

async fn race_subscriptions(mut rng: StdRng) -> Result<(), String> {
    for round in 0..24 {
        let (from, to) = (rng.random_range(1..=2), rng.random_range(3..=NODES));
        let (mut publisher, mut subscriber) = (connect(from).await, connect(to).await);
        let (one, other) = (format!("n{from}"), format!("n{to}"));
        let is_held = round % 8 == 7;
        if is_held {
            turmoil::hold(&*one, &*other);
        }
        let channel = format!("{round:04}.news");
        let command = if rng.random() { format!("SUBSCRIBE {channel}") } else { format!("PSUBSCRIBE {round:04}.*") };
        let confirmed = timeout(Duration::from_secs(4), subscriber.ask(&command)).await;
        confirmed.map_err(|_| format!("{command} is not confirmed"))?;
        publisher.ask(&format!("PUBLISH {channel} message")).await;
        if is_held {
            turmoil::release(&*one, &*other);
        }
        let message = timeout(Duration::from_secs(8), subscriber.reply()).await;
        message.ok().flatten().ok_or_else(|| format!("lost: a message after {command}"))?;
        sleep(Duration::from_millis(rng.random_range(0..200))).await;
    }
    Ok(())
}

async fn race_waiters(mut rng: StdRng) -> Result<(), String> {
    for round in 0..60 {
        let (mut pusher, mut waiter) = (connect(rng.random_range(1..=NODES)).await, connect(NODES).await);
        let key = format!("{KEY_PREFIX}{round}");
        let (push, pop) = match round % 2 {
            0 => (format!("RPUSH {key} element"), format!("BLPOP {key} 0")),
            _ => (format!("XADD {key} * field element"), format!("XREAD BLOCK 0 STREAMS {key} 0")),
        };
        let [push_delay, pop_delay] = [(); 2].map(|()| sleep(Duration::from_millis(rng.random_range(0..40))));
        let pushed = async {
            push_delay.await;
            pusher.ask(&push).await
        };
        let popped = async {
            pop_delay.await;
            timeout(Duration::from_secs(1), waiter.ask(&pop)).await
        };
        if !tokio::join!(pushed, popped).1.is_ok_and(|reply| reply.contains("element")) {
            return Err(format!("lost: the wake-up of {pop}"));
        }
    }
    Ok(())
}

/// On even seeds, a filter's lease lapses long before its link is suspected.
fn subscriptions(seed: u64) -> Plan {
    let plan = Plan::scripted(seed, NODES, Rc::new(move |_| Box::pin(race_subscriptions(StdRng::seed_from_u64(seed)))));
    match seed % 2 {
        0 => Plan { configure: |config| config.node.timing.peer_timeout_ms = 8000, ..plan },
        _ => plan,
    }
}

fn waiters(seed: u64) -> Plan {
    Plan::scripted(seed, NODES, Rc::new(move |_| Box::pin(race_waiters(StdRng::seed_from_u64(seed)))))
}

#[test]
fn seeds_pass_when_subscribers_and_waiters_race() {
    for plan in seeds(2).flat_map(|seed| [subscriptions(seed), waiters(seed)]) {
        run_checked(plan);
    }
}

#[test]
fn lost_subscriptions_and_wake_ups_are_caught() {
    for (mutant, plan) in [
        (Mutant::ConfirmSubscriptionEarly, subscriptions as fn(u64) -> Plan),
        (Mutant::UseLapsedFilter, subscriptions),
        (Mutant::SkipCheckAfterRegistration, waiters),
    ] {
        let is_caught = (0..40)
            .any(|seed| run_mutant(mutant, plan(seed)).trouble.is_some_and(|trouble| trouble.starts_with("lost")));
        assert!(is_caught, "no seed exposes {mutant:?}");
    }
}
