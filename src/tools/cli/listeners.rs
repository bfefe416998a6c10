//! Security notes for `status` and `cluster status`: open nodes, their clients, and expiring certificates.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use kv_client::Client;
use kv_core::id::NodeId;
use kv_diagnostics::nodes::expiring_certificate;
use kv_diagnostics::{Facts, Problem};
use kv_wire::access::{DoorsReport, StragglerReport};
use kv_wire::tls::Tls;

use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::table::{Table, list, uptime};

/// Listener reports by node. `None` if the node did not send one.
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

    pub fn certificates(&self) -> BTreeMap<NodeId, i64> {
        self.reports().filter_map(|(node, doors)| Some((node, doors.certificate_left_s?))).collect()
    }

    fn reports(&self) -> impl Iterator<Item = (NodeId, &DoorsReport)> {
        self.0.iter().filter_map(|(node, doors)| Some((*node, doors.as_ref()?)))
    }
}

/// The problems of the cluster, after any with the caller's own certificate.
pub fn problems(facts: &Facts, connection: &ConnectOptions) -> Vec<Problem> {
    let tls = connection.tls().map(Tls::new).filter(|tls| tls.check().is_ok());
    let own = tls.and_then(|tls| expiring_certificate(&tls.path().display().to_string(), tls.left_s()?));
    own.into_iter().chain(kv_diagnostics::problems(facts)).collect()
}
