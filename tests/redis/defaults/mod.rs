//! What a Redis client gets from a cluster whose configuration says nothing about its databases.

mod databases;
mod starting;
mod upgraded;

use kv_test_support::nodes::Nodes;
use kv_test_support::process::Setup;

pub use self::starting::assert_libraries_work;

const TWO_KEYS: &str = "EVAL \"redis.call('set', 'one', 1) return redis.call('set', 'two', 2)\" 0";

fn prepare(count: u32) -> Nodes {
    Nodes::prepare_setup(Setup { has_ordinary_databases: false, ..Nodes::setup(count, kv_test_support::nodes::TIMING) })
}

async fn start(count: u32) -> Nodes {
    let mut nodes = prepare(count);
    nodes.run_all().await;
    nodes
}
