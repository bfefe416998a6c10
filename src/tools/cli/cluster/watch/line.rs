//! Shows rebalance progress as one line of text, for output that is not a terminal.

use kv_wire::change::StoreProgress;

use super::snapshot::Snapshot;
use super::transfers::speed;
use crate::rebalance::summary;

pub fn line(snapshot: &Snapshot) -> String {
    let stores =
        snapshot.change.stores.iter().map(|store| of_store(store, snapshot)).filter(|message| !message.is_empty());
    let parts = [summary::describe(&snapshot.change)]
        .into_iter()
        .chain(stores)
        .chain(snapshot.estimates())
        .chain(snapshot.waits.iter().cloned());
    parts.collect::<Vec<_>>().join("; ")
}

/// For example, `node 4 received 10 of 16`.
fn of_store(store: &StoreProgress, snapshot: &Snapshot) -> String {
    let StoreProgress { node, arrived, drained, .. } = store;
    let down = if store.is_live { "" } else { " (down)" };
    let parts = [(arrived, "received"), (drained, "drained")].into_iter().filter(|((_, all), _)| *all > 0);
    let parts: Vec<String> = parts.map(|((done, all), verb)| format!("{verb} {done} of {all}")).collect();
    let speed = snapshot
        .transfers
        .get(node)
        .filter(|_| arrived.1 > 0)
        .and_then(speed)
        .map(|speed| format!(", copying {speed}"));
    match &parts[..] {
        [] => String::new(),
        parts => format!("node {node}{down} {}{}", parts.join(" and "), speed.unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::snapshot::tests::half;
    use super::super::transfers::Transfers;
    use super::*;

    #[test]
    fn progress_fits_in_one_line() {
        let expected = "rebalance 3 (node 4 joins): 8 of 16 partitions done, 4 pending, 2 draining, 2 to do; \
                        node 1 drained 8 of 16; node 4 received 10 of 16, copying 2 partitions at 4.0 MiB/s, 10s left; \
                        300.0 MiB to copy; about 1m 15s left; \
                        partition 7 waits for node 4 to finish copying";
        assert_eq!(line(&half()), expected);
        let mut snapshot = half();
        snapshot.change.stores[1].is_live = false;
        (snapshot.left, snapshot.bytes_left, snapshot.waits, snapshot.transfers) =
            (None, None, vec![], Transfers::new());
        assert!(line(&snapshot).ends_with("node 4 (down) received 10 of 16"), "{}", line(&snapshot));
    }
}
