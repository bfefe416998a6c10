//! The plans with slow nodes, bad links and cordons.

use std::rc::Rc;
use std::time::Duration;

use kv::client::Client;
use kv_wire::tree::TreeRequest;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::nemesis::{Bursts, Impairment, Kind, LeaderFault};
use crate::plan::Plan;

const FAULTS: [Impairment; 5] =
    [Impairment::SlowNetwork, Impairment::SlowDisk, Impairment::Starved, Impairment::SlowLink, Impairment::CutLink];
const CORDONING_TIME: Duration = Duration::from_secs(15);

impl Plan {
    /// One lasting fault, in an ordinary bucket on even seeds and in a transactional one on odd seeds. One seed in
    /// three continues until the mark has been cleared.
    pub fn impaired(seed: u64) -> Plan {
        let fault = FAULTS[seed as usize / 2 % FAULTS.len()];
        let mut plan = if seed.is_multiple_of(2) {
            Plan::all_nodes_serve(seed / 2)
        } else {
            Plan::transaction_failovers(seed / 2)
        };
        plan.set_faults(&[Kind::Impair(fault)]);
        plan.temper.jitter = false;
        plan.temper.bursts = Some(Bursts { size: 2, calm: Duration::from_secs(4) });
        plan.temper.rest = Some(Duration::from_secs(3600));
        plan.temper.fault_min = Duration::from_secs(16);
        plan.temper.fault_max = plan.temper.fault_min;
        plan.habits.duration = Duration::from_secs(if seed % 3 == 2 { 46 } else { 21 });
        plan.habits.pause_max = Duration::from_millis(250);
        plan.session_ms = 10_000;
        plan.election_ms = 1000;
        plan.configure = |config| config.node.timing.request_timeout_ms = 5000;
        if let Some(transactions) = &mut plan.transactions {
            transactions.has_read_lease = seed % 8 > 3;
            transactions.read_pause_max = plan.habits.pause_max;
        }
        // These faults make a peer seem dead for a moment, so the writes that were forwarded to it fail.
        if let Some(redis) = plan.redis.as_mut().filter(|_| matches!(fault, Impairment::Starved | Impairment::CutLink))
        {
            redis.strict = true;
            redis.success_percent_min = 90;
        }
        plan
    }

    /// Random sets of nodes are cordoned in quick succession, so the nodes often disagree. No command may fail.
    pub fn cordons(seed: u64) -> Plan {
        let mut plan = Plan::all_nodes_serve(seed);
        let nodes = plan.nodes;
        plan.set_faults(&[]);
        plan.habits.duration = CORDONING_TIME;
        plan.script = Some(Rc::new(move |client| Box::pin(change_cordons(client, nodes, seed))));
        plan
    }

    /// Links to the leader fail with requests in flight, and heal before the leader would hand over.
    pub fn relays(seed: u64) -> Plan {
        let mut plan = Plan::transaction_failovers(seed);
        plan.set_faults(&[Kind::BucketLeader(LeaderFault::DropRepliesToFollower)]);
        plan.habits.duration = Duration::from_secs(10);
        plan
    }

    fn all_nodes_serve(seed: u64) -> Plan {
        let mut plan = Plan::redis_healthy(seed);
        if let Some(redis) = &mut plan.redis {
            redis.nodes = (1..=plan.nodes).collect();
        }
        plan
    }
}

async fn change_cordons(client: Client, nodes: u32, seed: u64) -> Result<(), String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let began = Instant::now();
    let mut changes = 0;
    while began.elapsed() < CORDONING_TIME {
        // A primary skips claims only after a few quiet seconds.
        sleep(Duration::from_millis(if changes % 3 == 0 { 3000 } else { rng.random_range(100..700) })).await;
        let cordoned = Vec::from_iter((1..=nodes).filter(|_| rng.random_ratio(1, 3)));
        let path = "/kv/cordons".into();
        let data = json!({ "nodes": cordoned }).to_string().into();
        let request = match changes {
            0 => TreeRequest::Create { path, data, sequential: false, held: false },
            _ => TreeRequest::Set { path, data, expected: None },
        };
        // A change may time out while the leader of the coordination service hands over.
        changes += u32::from(client.tree(request).await.is_ok());
    }
    if changes > 2 { Ok(()) } else { Err(format!("only {changes} changes of the cordons succeeded")) }
}
