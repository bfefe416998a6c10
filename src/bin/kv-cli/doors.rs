//! What `status` and `cluster status` say of the nodes' doors: who still comes plain or nameless, and which certificates end soon.

use std::collections::BTreeMap;

use kv::client::Client;
use kv::core::id::NodeId;
use kv::wire::access::{DoorsReport, StragglerReport};
use kv::wire::tls::Tls;
use tokio::task::JoinSet;

use crate::cluster::Where;
use crate::output::Output;
use crate::table::{Table, list, uptime};

const DAY_S: i64 = 86_400;
/// From so many days before its end a certificate is told of.
const SOON_DAYS: i64 = 60;

/// Of the nodes that were asked; `None` of one that does not say, as those of the first release.
pub struct Doors(pub BTreeMap<NodeId, Option<DoorsReport>>);

impl Doors {
    /// Asks all of these at once.
    pub async fn ask(client: &Client, nodes: impl Iterator<Item = NodeId>) -> Doors {
        let ask = |node| {
            let client = client.clone();
            async move { (node, client.doors(node).await.ok()) }
        };
        Doors(JoinSet::from_iter(nodes.map(ask)).join_all().await.into_iter().collect())
    }

    /// Says how far a cluster is on its way from open to locked, if it is on it.
    pub fn tell_who_comes(&self, output: &mut Output) {
        let certified: BTreeMap<_, _> =
            self.reports().filter(|(_, doors)| doors.certificate_left_s.is_some()).collect();
        let bare: Vec<_> = self.0.keys().filter(|node| !certified.contains_key(node)).collect();
        let open: Vec<_> = certified.iter().filter(|(_, doors)| !doors.is_locked).map(|(node, _)| node).collect();
        if !certified.is_empty() && !bare.is_empty() {
            output.lines(format_args!("\n* No certificate yet (tls): node {}.", list(&bare)));
        }
        if open.is_empty() {
            return;
        }
        output.lines(format_args!("\n* Still open to anybody (insecure = true): node {}.", list(&open)));
        if certified.values().all(|doors| doors.stragglers.is_empty()) {
            return output.line("  Nobody has come plain or nameless lately.");
        }
        output.lines("  Without that line these would be shut out:\n");
        let mut table = Table::new(["NODE", "FROM", "DOOR", "WHO", "COMES", "SEEN"]);
        for (node, doors) in certified {
            for StragglerReport { who, open, ago_s } in &doors.stragglers {
                let name = if who.name.is_empty() { "-" } else { &who.name };
                let comes = if who.is_plain { "plain" } else { "nameless" };
                let seen = if *open > 0 { format!("now, {open} open") } else { format!("{} ago", uptime(*ago_s)) };
                table.row([node.to_string(), who.from.to_string(), who.door.clone(), name.into(), comes.into(), seen]);
            }
        }
        output.table(&table);
    }

    /// Says which certificates end soon, the caller's own among them.
    pub fn tell_what_ends(&self, at: &Where, output: &mut Output) {
        let own = at.tls().map(Tls::new).filter(|tls| tls.check().is_ok());
        let own = own.map(|tls| (tls.path().display().to_string(), tls.left_s()));
        let all = self.reports().map(|(node, doors)| (format!("Node {node}"), doors.certificate_left_s)).chain(own);
        let ending: Vec<_> = all
            .filter_map(|(whose, left_s)| Some(format!("* {whose}: its certificate {}.", ending(left_s?)?)))
            .collect();
        if !ending.is_empty() {
            output.lines(format_args!("\n{}", ending.join("\n")));
            output.line("  `kv-cli certs --renew` makes new ones, which nodes take while they run.");
        }
    }

    fn reports(&self) -> impl Iterator<Item = (NodeId, &DoorsReport)> {
        self.0.iter().filter_map(|(node, doors)| Some((*node, doors.as_ref()?)))
    }
}

fn ending(left_s: i64) -> Option<String> {
    match left_s.div_euclid(DAY_S) {
        ..0 => Some("has expired".into()),
        0 | 1 => Some(format!("ends in {}", uptime(left_s as u64))),
        days @ 2..SOON_DAYS => Some(format!("ends in {days} days")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_is_told_from_sixty_days_on() {
        let told = [60 * DAY_S + 1, 60 * DAY_S - 1, 7200, -1].map(|left_s| ending(left_s).unwrap_or_default());
        assert_eq!(told, ["", "ends in 59 days", "ends in 2h 0m", "has expired"]);
    }
}
