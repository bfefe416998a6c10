//! Describes what the partitions of a rebalance are waiting for.

use std::collections::BTreeMap;

use kv_core::id::{Partition, StoreId};
use kv_core::ring::change::Waits;
use kv_core::sort::ColdSort;
use kv_wire::change::WaitingReport;

use super::names::Names;
use crate::table::list;

/// The most partition numbers to list per reason.
const NAMED_MAX: usize = 4;

/// Returns one line per reason, starting with the reason that affects the most partitions.
pub fn lines(waiting: &[WaitingReport], left_off: u32, names: &Names) -> Vec<String> {
    let mut reasons: BTreeMap<String, Vec<Partition>> = BTreeMap::new();
    for WaitingReport { partition, waits, .. } in waiting {
        reasons.entry(describe(waits, names)).or_default().push(*partition);
    }
    let mut reasons: Vec<(String, Vec<Partition>)> = reasons.into_iter().collect();
    reasons.cold_sort_by_key(|(_, partitions)| std::cmp::Reverse(partitions.len()));
    let mut lines: Vec<String> =
        reasons.iter().map(|(reason, partitions)| format!("{} {reason}", subject(partitions))).collect();
    if left_off > 0 {
        lines.push(format!("{left_off} more partitions are waiting"));
    }
    lines
}

fn subject(partitions: &[Partition]) -> String {
    let named = list(&partitions[..partitions.len().min(NAMED_MAX)]);
    match partitions.len() {
        1 => format!("partition {named} waits"),
        count if count > NAMED_MAX => format!("{count} partitions ({named}, ...) wait"),
        count => format!("{count} partitions ({named}) wait"),
    }
}

/// Completes the sentence "partition N waits ...".
fn describe(waits: &Waits, names: &Names) -> String {
    match waits {
        Waits::Due => "for the next step to be committed".into(),
        Waits::Turn => "for other partitions to move".into(),
        Waits::Acknowledgement { of, since } => {
            format!("for {} to acknowledge ring {since}", names.names(of.iter().copied()))
        }
        Waits::Transfer { to } => waiting_for(to, "to finish copying", "start it, or roll back the rebalance", names),
        Waits::Drain { of } => {
            waiting_for(of, "to hand off and delete its data", "start it, or remove and forget it if it is lost", names)
        }
        Waits::ArrivalDrains { store } => {
            format!("until {} has deleted its previous copy", names.name(*store))
        }
        Waits::NotAMember { store } => {
            format!("for {}, which is no longer a member: roll back the rebalance", names.name(*store))
        }
    }
}

/// Describes waiting for `stores` to do `task`, adding `remedy` for those that are down.
fn waiting_for(stores: &[(StoreId, bool)], task: &str, remedy: &str, names: &Names) -> String {
    let of = |is_live: bool| stores.iter().filter(move |(_, live)| *live == is_live).map(|(store, _)| *store);
    let mut parts = vec![];
    if of(true).next().is_some() {
        parts.push(format!("for {} {task}", names.names(of(true))));
    }
    if of(false).next().is_some() {
        parts.push(format!("for {} (down) {task}: {remedy}", names.names(of(false))));
    }
    parts.join(", and ")
}

#[cfg(test)]
mod tests {
    use kv_core::id::Epoch;

    use super::super::names::tests::names;
    use super::*;

    fn words(waits: Waits) -> String {
        describe(&waits, &names(&[1, 2, 4]))
    }

    #[test]
    fn each_reason_is_described() {
        let store = StoreId(4);
        let since = Epoch { generation: 0, counter: 7 };
        let of = vec![StoreId(1), StoreId(2)];
        assert_eq!(words(Waits::Acknowledgement { of, since }), "for node 1 and node 2 to acknowledge ring 0.7");
        assert_eq!(words(Waits::Transfer { to: vec![(store, true)] }), "for node 4 to finish copying");
        let both = vec![(StoreId(1), true), (store, false)];
        let expected = "for node 1 to hand off and delete its data, and for node 4 (down) to hand off and delete its \
            data: start it, or remove and forget it if it is lost";
        assert_eq!(words(Waits::Drain { of: both }), expected);
        assert_eq!(words(Waits::ArrivalDrains { store }), "until node 4 has deleted its previous copy");
        let gone = words(Waits::NotAMember { store: StoreId(9 << 96) });
        assert_eq!(gone, "for store 00000009, which is no longer a member: roll back the rebalance");
        assert!(words(Waits::Due).contains("next step") && words(Waits::Turn).contains("other partitions"));
    }

    #[test]
    fn partitions_are_grouped_by_reason() {
        let waiting = |partition, to| WaitingReport {
            partition: Partition(partition),
            since: Epoch::default(),
            waits: Waits::Transfer { to: vec![(StoreId(to), true)] },
        };
        let waiting = [waiting(1, 2), waiting(3, 4), waiting(5, 4), waiting(6, 4), waiting(7, 4), waiting(8, 4)];
        let shown = lines(&waiting, 2, &names(&[2, 4]));
        assert_eq!(
            shown,
            [
                "5 partitions (3, 5, 6, 7, ...) wait for node 4 to finish copying",
                "partition 1 waits for node 2 to finish copying",
                "2 more partitions are waiting",
            ]
        );
    }
}
