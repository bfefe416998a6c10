//! Prints the nodes' logs with the simulated time and the node. `RUST_LOG=kv=info` enables them.

use std::cell::Cell;
use std::future::poll_fn;
use std::io::Write;
use std::pin::Pin;

use kv_core::id::NodeId;

thread_local! {
    static RUNNING: Cell<Option<NodeId>> = const { Cell::new(None) };
}

pub fn init() {
    let mut builder = env_logger::builder();
    builder.filter_level(log::LevelFilter::Off).parse_default_env().format(|out, record| {
        let micros = turmoil::sim_elapsed().unwrap_or_default().as_micros();
        let node = RUNNING.get().map_or(String::new(), |node| format!("n{node} "));
        writeln!(out, "{micros:>11} µs  {node}{}: {}", record.level(), record.args())
    });
    // Another test of this process may have set the logger.
    let _ = builder.try_init();
}

/// Attributes the messages of `tasks` to a node.
pub fn on_node<F: Future + Unpin>(node: NodeId, mut tasks: F) -> impl Future<Output = F::Output> {
    poll_fn(move |context| {
        RUNNING.set(Some(node));
        let poll = Pin::new(&mut tasks).poll(context);
        RUNNING.set(None);
        poll
    })
}
