//! Resolves the argument of `kv-cli cluster forget` to one registered store.

use std::str::FromStr;

use kv_admin::Tree;
use kv_cli_runtime::CliError;
use kv_client::Client;
use kv_coordination::registry::{LIVE, Live, STORES, StoreRecord, StoreState};
use kv_core::id::{NodeId, StoreId};
use kv_core::sort::ColdSort;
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
    let live = Vec::from_iter(records::<Live>(client, LIVE).await?.into_iter().map(|(_, live)| live.store));
    let describe = |(name, StoreRecord { node, state, .. }): (String, StoreRecord)| {
        let store = name.parse().ok()?;
        Some(StoreInfo { store, node, state, is_live: live.contains(&store) })
    };
    Ok(records(client, STORES).await?.into_iter().filter_map(describe).collect())
}

/// The children of `folder` with their names, except for those that were deleted or cannot be parsed.
async fn records<T: DeserializeOwned>(client: &Client, folder: &str) -> Result<Vec<(String, T)>, CliError> {
    let (names, _) = Tree { client, sync: true }.children(folder).await?;
    let mut records = vec![];
    for name in names {
        let znode = Tree { client, sync: false }.get(&format!("{folder}/{name}")).await?;
        records.extend(znode.and_then(|znode| Some((name, serde_json::from_slice(&znode.data).ok()?))));
    }
    Ok(records)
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
        StoreInfo { store: StoreId(number << 96), node: NodeId(node), state, is_live }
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
