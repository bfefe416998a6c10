//! Counts the open and the refused connections of clients.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_core::sort::ColdSort;
use kv_core::sync::lock;
use kv_wire::workload::{Api, ClientIdentity, ClientLoad};

use super::ROWS_MAX;
use crate::runtime::env::{Moment, now};

const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct ClientConnections(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    by_client: BTreeMap<Arc<ClientIdentity>, u64>,
    ports: [Port; Api::ALL.len()],
}

#[derive(Debug, Default)]
struct Port {
    open: u64,
    refused: u64,
    /// The last refused client and the limit that it met, until they are logged.
    unlogged: Option<(SocketAddr, &'static str)>,
    logged_at: Option<Moment>,
}

impl ClientConnections {
    pub fn open(&self, api: Api) -> u64 {
        lock(&self.0).ports[api as usize].open
    }

    pub fn total(&self) -> u64 {
        lock(&self.0).ports.iter().map(|port| port.open).sum()
    }

    pub fn refused(&self, api: Api) -> u64 {
        lock(&self.0).ports[api as usize].refused
    }

    pub fn refuse(&self, api: Api, from: SocketAddr, limit: &'static str) {
        {
            let port = &mut lock(&self.0).ports[api as usize];
            (port.refused, port.unlogged) = (port.refused + 1, Some((from, limit)));
        }
        self.log_refusals();
    }

    pub(super) fn log_refusals(&self) {
        for api in Api::ALL {
            let mut state = lock(&self.0);
            let port = &mut state.ports[api as usize];
            let is_due = port.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
            let Some((from, limit)) = port.unlogged.take_if(|_| is_due) else { continue };
            port.logged_at = Some(now());
            let (api, refused) = (api.name(), port.refused);
            drop(state);
            log::warn!(
                "refused a connection from {from} on the {api} port ({refused} since the start): {limit} is reached. \
                 Raise it, or find the client with the most connections with `kv-cli top`"
            );
        }
    }

    pub(crate) fn add(&self, client: Arc<ClientIdentity>) {
        let mut state = lock(&self.0);
        state.ports[client.api as usize].open += 1;
        *state.by_client.entry(client).or_default() += 1;
    }

    pub(crate) fn remove(&self, client: Arc<ClientIdentity>) {
        let mut state = lock(&self.0);
        state.ports[client.api as usize].open -= 1;
        if let Entry::Occupied(count) = state.by_client.entry(client).and_modify(|count| *count -= 1)
            && *count.get() == 0
        {
            count.remove();
        }
    }

    /// Fills in the connections of the busiest clients, and adds the clients with the most connections.
    pub(super) fn add_to(&self, mut busiest: Vec<ClientLoad>) -> Vec<ClientLoad> {
        let state = lock(&self.0);
        busiest.iter_mut().for_each(|load| load.connections = state.by_client.get(&load.client).copied().unwrap_or(0));
        let mut all = Vec::from_iter(&state.by_client);
        all.cold_sort_by_key(|(_, connections)| Reverse(**connections));
        for (client, &connections) in all.into_iter().take(ROWS_MAX) {
            if busiest.iter().all(|load| load.client != **client) {
                busiest.push(ClientLoad { client: ClientIdentity::clone(client), connections, requests: 0 });
            }
        }
        busiest
    }
}
