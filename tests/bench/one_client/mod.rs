//! The benchmarks of a client that sends one command and waits for its reply, as most applications do.

mod cost;
mod latency;

use std::time::Duration;

pub use cost::Cost;
pub use latency::Latency;

use crate::BenchError;
use crate::driver::RespConnection;
use crate::nodes::Nodes;
use crate::peers::Leadership;
use crate::setup::CommonArgs;

const BUCKETS: &str = "[buckets.db1]\ntransactions = true\nread_lease = true\n[buckets.db2]\ntransactions = true\n";

/// A database, and the server through which a client uses it.
struct Route {
    name: &'static str,
    address: String,
    database: u32,
}

impl Route {
    async fn connect(&self) -> Result<RespConnection, BenchError> {
        let mut connection = RespConnection::open(&self.address).await?;
        connection.query(&format!("SELECT {}", self.database)).await?;
        Ok(connection)
    }
}

struct Cluster {
    nodes: Nodes,
    routes: [Route; 4],
    leaderships: [Leadership; 2],
}

impl Cluster {
    async fn start(common: &CommonArgs, loops: u16, delay: Option<Duration>) -> Result<Cluster, BenchError> {
        let mut nodes = Nodes::start_with_buckets(BUCKETS, loops, delay, common.dir())?;
        nodes.wait_until_ready().await?;
        let addresses = nodes.resp_addresses();
        let leased = Leadership::wait(&addresses[0], 1).await?;
        let plain = Leadership::wait(&addresses[0], 2).await?;
        let route = |name, node: usize, database| Route { name, address: addresses[node - 1].clone(), database };
        let routes = [
            route("leader with lease", leased.leader, 1),
            route("leader", plain.leader, 2),
            route("follower", plain.leader % addresses.len() + 1, 2),
            route("ordinary", 1, 0),
        ];
        Ok(Cluster { nodes, routes, leaderships: [leased, plain] })
    }

    async fn check_leaders_unchanged(self) -> Result<(), BenchError> {
        for leadership in self.leaderships {
            leadership.check_unchanged(&self.routes[0].address).await?;
        }
        Ok(())
    }
}
