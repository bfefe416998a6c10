//! The hash slots of a Redis Cluster, and how one node sees their assignment.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use kv_core::sort::ColdSort;
use redis::cmd;
use serde::{Deserialize, Serialize};

use super::error::{Error, reply};
use super::server::Server;

/// The slots of one primary.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Slots {
    /// In ascending order.
    pub owned: Vec<RangeInclusive<u16>>,
    pub importing: BTreeSet<u16>,
    /// With the ID of the receiving node.
    pub migrating: BTreeMap<u16, String>,
}

/// A reply to `CLUSTER NODES`.
#[derive(Default)]
pub struct View {
    /// The address of each primary that has slots or has not failed, by node ID.
    pub primaries: BTreeMap<String, String>,
    pub replicas: Vec<String>,
    /// The slots of each primary that has some, by node ID.
    pub owners: BTreeMap<String, Vec<RangeInclusive<u16>>>,
    /// A node reports only its own migrations.
    pub own: Slots,
}

impl Slots {
    pub fn owns(&self, slot: u16) -> bool {
        let index = self.owned.partition_point(|range| *range.end() < slot);
        self.owned.get(index).is_some_and(|range| range.contains(&slot))
    }

    /// Whether clients can read keys of this slot here.
    pub fn serves(&self, slot: u16) -> bool {
        self.owns(slot) || self.importing.contains(&slot)
    }

    fn parse(fields: &[&str]) -> Option<Slots> {
        let mut slots = Slots::default();
        for field in fields.iter().map(|field| field.trim_matches(['[', ']'])) {
            if let Some((slot, receiver)) = field.split_once("->-") {
                slots.migrating.insert(slot.parse().ok()?, receiver.into());
            } else if let Some((slot, _)) = field.split_once("-<-") {
                slots.importing.insert(slot.parse().ok()?);
            } else {
                let (first, last) = field.split_once('-').unwrap_or((field, field));
                slots.owned.push(first.parse().ok()?..=last.parse().ok()?);
            }
        }
        slots.owned.cold_sort_by_key(|range| *range.start());
        Some(slots)
    }
}

impl View {
    pub fn read(server: &mut Server) -> Result<View, Error> {
        let nodes = reply(server.query::<String>(cmd("CLUSTER").arg("NODES").take()))?.map_err(|refusal| {
            Error::unusable(
                format!("it is a node of a Redis Cluster, and refuses CLUSTER NODES: {refusal}"),
                "Add the ACL rules +cluster|nodes +asking on every node, or import each primary with --redis-shard.",
            )
        })?;
        View::parse(&nodes, &server.address).ok_or_else(|| Error::Reply("unexpected reply to CLUSTER NODES".into()))
    }

    /// The node that replied keeps the address at which it was reached. A certificate names a host rather than its IP.
    fn parse(nodes: &str, own_address: &str) -> Option<View> {
        const FIRST_SLOT: usize = 8;
        let mut view = View::default();
        for line in nodes.lines().filter(|line| !line.is_empty()) {
            let fields = Vec::from_iter(line.split_whitespace());
            let slots = Slots::parse(fields.get(FIRST_SLOT..)?)?;
            let has_flag = |flag| fields[2].split(',').any(|other| other == flag);
            let (ip, port) = fields[1].split(['@', ',']).next()?.rsplit_once(':')?;
            let host = fields[1].split(',').nth(1).filter(|name| !name.is_empty()).unwrap_or(ip);
            let address = if has_flag("myself") { own_address.into() } else { format!("{host}:{port}") };
            if !slots.owned.is_empty() {
                view.owners.insert(fields[0].into(), slots.owned.clone());
            } else if ["fail", "noaddr", "handshake"].into_iter().any(has_flag) {
                continue;
            }
            if has_flag("slave") {
                view.replicas.push(address);
            } else {
                view.primaries.insert(fields[0].into(), address);
            }
            if has_flag("myself") {
                view.own = slots;
            }
        }
        Some(view)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_includes_open_slots_and_primaries_without_slots() {
        let nodes = "a :1@2 myself,master - 0 0 1 connected 0-9 [3->-d] [12-<-c]\n\
                     b 10.0.0.2:1@2 slave a 0 0 1 connected\n\
                     c 10.0.0.3:1@2,db3 master - 0 0 2 connected 10 12\n\
                     d ::4:1@2,,a=b master - 0 0 3 connected\n\
                     e 10.0.0.5:1@2 master,fail - 0 0 3 disconnected\n";
        let view = View::parse(nodes, "db1:1").unwrap();
        assert_eq!(Vec::from_iter(view.primaries.values()), ["db1:1", "db3:1", "::4:1"]);
        assert_eq!(view.owners["c"], [10..=10, 12..=12]);
        assert_eq!(view.own.migrating[&3], "d");
        assert_eq!([9, 10, 12].map(|slot| view.own.serves(slot)), [true, false, true]);
        assert!(View::parse("a :1@2 master - 0 0 1 connected 0+9", "").is_none());
    }
}
