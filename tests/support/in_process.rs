//! A cluster in the test's own process.

use kv_config::{Config, SyncPolicy};
use kv_core::id::StoreId;
use kv_core::key::Key;
use kv_core::version::{Dot, Object};
use kv_node::runtime::env::Observer;
use kv_testing::{Cluster, free_addresses};

use crate::http::Http;

/// Starts three nodes, and returns their Redis addresses and HTTP clients.
pub async fn start(configure: impl Fn(&mut Config) + 'static) -> (Cluster, Vec<String>, [Http; 3]) {
    let addresses = free_addresses(6).unwrap();
    let resp = addresses[..3].to_vec();
    let http = [3, 4, 5].map(|index| Http(addresses[index].clone()));
    let builder =
        Cluster::builder().set("transactional_databases", "false").sync(SyncPolicy::Never).configure(move |config| {
            let index = config.node.id.0 as usize - 1;
            config.node.resp.listen = Some(addresses[index].clone());
            config.node.http.listen = Some(addresses[3 + index].clone());
            // The cost of a start grows with the number of partitions.
            config.cluster.partitions = 16;
            configure(config);
        });
    (builder.start().await.unwrap(), resp, http)
}

/// An observer that ignores a simulated node's events.
pub struct Unobserved;

impl Observer for Unobserved {
    fn minted(&self, _: StoreId, _: &Key, _: Dot, _: &Object) {}
}
