//! Resolves the argument of `kv-cli cluster forget` to one registered store.

use std::str::FromStr;

use kv_admin::Tree;
use kv_cli_runtime::CliError;
use kv_client::Client;
use kv_coordination::registry::{LIVE, Live, STORES, StoreRecord, StoreState};
use kv_core::id::{NodeId, StoreId};
use kv_core::sort::ColdSort;
use kv_wire::tree::{TreeAnswer, TreeRequest};
use serde::de::DeserializeOwned;

/// The shortest accepted prefix of a store ID, which is also the length that tables show.
const STORE_DIGITS: usize = 8;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StoreSelector {
    /// The lost store of this node.
    Node(NodeId),
    /// A prefix of a store ID, in lowercase hex.
    Store(String),
}

impl FromStr for StoreSelector {
    type Err = String;

    fn from_str(text: &str) -> Result<StoreSelector, String> {
        let is_store = (STORE_DIGITS..=32).contains(&text.len()) && text.chars().all(|c| c.is_ascii_hexdigit());
        match text.parse() {
            _ if is_store => Ok(StoreSelector::Store(text.to_ascii_lowercase())),
            Ok(node) => Ok(StoreSelector::Node(NodeId(node))),
            Err(_) => Err(format!("expected a node ID, or {STORE_DIGITS} to 32 hex digits of a store ID")),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoreInfo {
    pub store: StoreId,
    pub node: NodeId,
    pub state: StoreState,
    /// When the store entered `state`, as Unix time in milliseconds.
    pub since_ms: u64,
    pub is_live: bool,
}

impl StoreInfo {
    pub fn describe(&self) -> &'static str {
        match self.state {
            StoreState::Reserved => "has not joined yet",
            StoreState::Member if self.is_live => "is up",
            StoreState::Member => "is a member and is down",
            StoreState::Replaced => "was replaced by a newer store of the same node",
            StoreState::Left => "has left and has no data",
            StoreState::Removed => "was removed",
            StoreState::Forgotten => "is already forgotten",
        }
    }
}

/// Lists every store that was ever registered.
pub async fn list_stores(client: &Client) -> Result<Vec<StoreInfo>, CliError> {
    let mut live = vec![];
    for name in names(client, LIVE).await? {
        live.extend(read::<Live>(client, LIVE, &name).await?.map(|live| live.store));
    }
    let mut known = vec![];
    for name in names(client, STORES).await? {
        let Some(record) = read(client, STORES, &name).await? else { continue };
        let Ok(store) = name.parse() else { continue };
        let StoreRecord { node, state, since_ms, .. } = record;
        known.push(StoreInfo { store, node, state, since_ms, is_live: live.contains(&store) });
    }
    Ok(known)
}

async fn names(client: &Client, path: &str) -> Result<Vec<String>, CliError> {
    match client.tree(TreeRequest::List { path: path.into(), recursive: false, sync: true }).await? {
        TreeAnswer::Listing { names, .. } => Ok(names),
        _ => Err(CliError::unexpected_response()),
    }
}

/// Returns `None` if the record was deleted or cannot be parsed.
async fn read<T: DeserializeOwned>(client: &Client, folder: &str, name: &str) -> Result<Option<T>, CliError> {
    let znode = Tree { client, sync: false }.get(&format!("{folder}/{name}")).await?;
    Ok(znode.and_then(|znode| serde_json::from_slice(&znode.data).ok()))
}

/// Fails unless exactly one store matches.
pub fn pick<'a>(known: &'a [StoreInfo], selector: &StoreSelector) -> Result<&'a StoreInfo, String> {
    let (mut selected, what): (Vec<&StoreInfo>, String) = match selector {
        StoreSelector::Store(digits) => {
            let starts = |known: &&StoreInfo| known.store.to_string().starts_with(digits.as_str());
            (known.iter().filter(starts).collect(), format!("store {digits}"))
        }
        StoreSelector::Node(node) => {
            let is_waited_for = |state| !matches!(state, StoreState::Left | StoreState::Forgotten);
            let lost = |known: &&StoreInfo| known.node == *node && !known.is_live && is_waited_for(known.state);
            (known.iter().filter(lost).collect(), format!("offline store of node {node}"))
        }
    };
    selected.cold_sort_by_key(|known| known.store);
    match &selected[..] {
        [] => Err(format!("there is no {what}")),
        [one] => Ok(one),
        several => {
            let several: Vec<String> =
                several.iter().map(|known| format!("{} ({})", known.store, known.describe())).collect();
            Err(format!("there is more than one {what}; specify one of: {}", several.join(", ")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(number: u128, node: u32, state: StoreState, is_live: bool) -> StoreInfo {
        StoreInfo { store: StoreId(number << 96), node: NodeId(node), state, since_ms: 0, is_live }
    }

    #[test]
    fn short_numbers_are_nodes_and_long_ones_are_stores() {
        assert_eq!("3".parse(), Ok(StoreSelector::Node(NodeId(3))));
        assert_eq!("1234567".parse(), Ok(StoreSelector::Node(NodeId(1_234_567))));
        assert_eq!("12345678".parse(), Ok(StoreSelector::Store("12345678".into())));
        assert_eq!("21DE1251".parse(), Ok(StoreSelector::Store("21de1251".into())));
        for wrong in ["", "21de", "x", "-1", "21de12510000000000000000000000000"] {
            assert!(wrong.parse::<StoreSelector>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_node_id_selects_its_lost_store() {
        let known = [
            store(1, 3, StoreState::Replaced, false),
            store(2, 3, StoreState::Member, true),
            store(3, 4, StoreState::Removed, false),
            store(4, 4, StoreState::Left, false),
            store(5, 4, StoreState::Replaced, false),
            store(6, 5, StoreState::Forgotten, false),
            store(7, 6, StoreState::Left, false),
        ];
        let node = |node| pick(&known, &StoreSelector::Node(NodeId(node)));
        assert_eq!(node(3), Ok(&known[0]));
        let several = node(4).unwrap_err();
        assert!(several.contains("(was removed)") && !several.contains("has left"), "{several}");
        assert!(node(5).is_err() && node(6).is_err() && node(9).is_err(), "these nodes have no lost store");
        assert_eq!(pick(&known, &StoreSelector::Store("00000002".into())), Ok(&known[1]));
        assert!(pick(&known, &StoreSelector::Store("0000000".into())).is_err());
    }
}
