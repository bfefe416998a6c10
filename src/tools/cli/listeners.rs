//! Security notes for `status` and `cluster status`: open nodes, their clients, and expiring certificates.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use kv_client::Client;
use kv_core::id::NodeId;
use kv_diagnostics::advice::format::expiry;
use kv_wire::access::{DoorsReport, StragglerReport};
use kv_wire::report::{NO_PASSWORD_GAUGE, StatsReport};
use kv_wire::tls::Tls;

use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::table::{Table, list, uptime};

/// Listener reports by node. `None` if the node did not send one; nodes of the first release never do.
pub struct Listeners(pub BTreeMap<NodeId, Option<DoorsReport>>);

impl Listeners {
    /// Queries `nodes` concurrently.
    pub async fn ask(client: &Client, nodes: impl Iterator<Item = NodeId>) -> Listeners {
        let ask = async |node| (node, client.doors(node).await.ok());
        Listeners(join_all(nodes.map(ask)).await.into_iter().collect())
    }

    /// Prints what remains to be done in a cluster that is migrating to mandatory TLS and authentication.
    pub fn print_insecure_clients(&self, output: &mut Output) {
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
        output.lines(format_args!(
            "\n* TLS is still optional (insecure = true), and so is authentication without a password: node {}.",
            list(&open)
        ));
        if certified.values().all(|doors| doors.stragglers.is_empty()) {
            return output.line("  No unencrypted or anonymous clients have connected recently.");
        }
        output.lines("  Removing that setting would reject these clients:\n");
        let mut table = Table::new(["NODE", "FROM", "LISTENER", "CLIENT", "CONNECTION", "LAST SEEN"]);
        for (node, doors) in certified {
            for StragglerReport { who, open, ago_s } in &doors.stragglers {
                let name = if who.name.is_empty() { "-" } else { &who.name };
                let comes = if who.is_plain { "unencrypted" } else { "anonymous" };
                let seen = if *open > 0 { format!("now, {open} open") } else { format!("{} ago", uptime(*ago_s)) };
                table.row([node.to_string(), who.from.to_string(), who.door.clone(), name.into(), comes.into(), seen]);
            }
        }
        output.table(&table);
    }

    /// Prints the certificates that expire soon, including the caller's own.
    pub fn print_expiring_certificates(&self, connection: &ConnectOptions, output: &mut Output) {
        let own = connection.tls().map(Tls::new).filter(|tls| tls.check().is_ok());
        let own = own.map(|tls| (tls.path().display().to_string(), tls.left_s()));
        let all = self.reports().map(|(node, doors)| (format!("Node {node}"), doors.certificate_left_s)).chain(own);
        let expiring: Vec<_> = all
            .filter_map(|(whose, left_s)| Some(format!("* {whose}: its certificate {}.", expiry(left_s?)?)))
            .collect();
        if !expiring.is_empty() {
            output.lines(format_args!("\n{}", expiring.join("\n")));
            output.line("  `kv-cli certs --renew` issues new certificates. Nodes reload them without a restart.");
        }
    }

    fn reports(&self) -> impl Iterator<Item = (NodeId, &DoorsReport)> {
        self.0.iter().filter_map(|(node, doors)| Some((*node, doors.as_ref()?)))
    }
}

/// The nodes on which the user `default` needs no password, although it needs one on another node.
pub fn nodes_missing_password(stats: &[StatsReport]) -> Vec<NodeId> {
    let reports = |report: &StatsReport, value: u64| report.counters.contains(&(NO_PASSWORD_GAUGE.into(), value));
    if !stats.iter().any(|report| reports(report, 0)) {
        return vec![];
    }
    stats.iter().filter(|report| reports(report, 1)).filter_map(|report| report.node).collect()
}

pub fn print_missing_password(nodes: &[NodeId], output: &mut Output) {
    if nodes.is_empty() {
        return;
    }
    output.lines(format_args!(
        "\n* The user default has a password on other nodes, but not on node {}.\n  Anonymous clients may reach all \
         data there. Restart it with the password, or run CONFIG SET requirepass.",
        list(nodes)
    ));
}
