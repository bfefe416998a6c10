//! Derives the events of `kv-cli coord watch` from two successive states of a znode or subtree.

use std::collections::BTreeMap;

use kv_admin::tree::child;
use kv_wire::tree::{Watched, WatchedNode};
use serde_json::json;

use super::data;
use crate::json;
use crate::output::Output;

#[derive(Debug, PartialEq)]
pub enum Event<'a> {
    /// The znode existed when the watch started.
    Found(&'a WatchedNode),
    /// The znode did not exist when the watch started.
    NotFound(&'a str),
    Created(&'a WatchedNode),
    Set(&'a WatchedNode),
    Deleted(&'a str),
    ChildAdded(String),
    ChildRemoved(String),
}

/// Returns the events between `before` and `now`, or the initial state if `before` is `None`.
pub fn events<'a>(path: &'a str, before: Option<&'a Watched>, now: &'a Watched) -> Vec<Event<'a>> {
    let Some(before) = before else {
        if now.nodes.is_empty() {
            return vec![Event::NotFound(path)];
        }
        let children = now.children.iter().map(|name| Event::ChildAdded(child(path, name)));
        return now.nodes.iter().map(Event::Found).chain(children).collect();
    };
    let by_path = |watched: &'a Watched| watched.nodes.iter().map(|node| (node.path.as_str(), node)).collect();
    let old: BTreeMap<&str, &WatchedNode> = by_path(before);
    let new = by_path(now);
    let mut events = vec![];
    // Report deleted children before their parents.
    events.extend(old.keys().rev().filter(|path| !new.contains_key(*path)).map(|path| Event::Deleted(path)));
    for (path, node) in &new {
        match old.get(path) {
            None => events.push(Event::Created(node)),
            Some(old) if old.stat.created != node.stat.created => {
                events.extend([Event::Deleted(path), Event::Created(node)]);
            }
            Some(old) if (old.stat.modified, old.stat.version) != (node.stat.modified, node.stat.version) => {
                events.push(Event::Set(node));
            }
            Some(_) => {}
        }
    }
    let went = before.children.iter().filter(|name| !now.children.contains(name));
    events.extend(went.map(|name| Event::ChildRemoved(child(path, name))));
    let came = now.children.iter().filter(|name| !before.children.contains(name));
    events.extend(came.map(|name| Event::ChildAdded(child(path, name))));
    events
}

impl Event<'_> {
    /// What has happened, to which path, and the znode if the event has its state.
    fn parts(&self) -> (&'static str, &str, Option<&WatchedNode>) {
        match self {
            Event::Found(node) => ("found", &node.path, Some(node)),
            Event::NotFound(path) => ("not found", path, None),
            Event::Created(node) => ("created", &node.path, Some(node)),
            Event::Set(node) => ("set", &node.path, Some(node)),
            Event::Deleted(path) => ("deleted", path, None),
            Event::ChildAdded(path) => ("child", path, None),
            Event::ChildRemoved(path) => ("child gone", path, None),
        }
    }

    pub fn print(&self, revision: u64, output: &mut Output) {
        let (word, path, node) = self.parts();
        if output.is_json() {
            let mut document = json!({ "change": word, "path": path, "revision": revision });
            if let Some(node) = node {
                document["stat"] = json!(node.stat);
                document["data"] = json!(node.data.as_ref().map(|data| json::bytes(data)));
            }
            return output.json_line(&document);
        }
        let about = node.map(|node| {
            let data = node.data.as_ref().map(|data| format!(": {}", data::brief(data)));
            format!(", version {}{}", node.stat.version, data.unwrap_or_default())
        });
        output.line(format_args!("{word} {path}{}", about.unwrap_or_default()));
    }
}

#[cfg(test)]
mod tests {
    use kv_wire::tree::{NodeStat, Seen};

    use super::*;

    fn node(path: &str, created: u64, modified: u64) -> WatchedNode {
        let version = modified - created;
        let stat =
            NodeStat { created, modified, version, children_version: 0, owner: None, data_bytes: 0, children: 0 };
        WatchedNode { path: path.into(), data: None, stat }
    }

    fn watched(nodes: Vec<WatchedNode>, children: &[&str]) -> Watched {
        let children = children.iter().map(|name| name.to_string()).collect();
        Watched { seen: Seen { revision: 9, digest: 0 }, nodes, children }
    }

    fn shown(before: Option<&Watched>, now: &Watched) -> Vec<String> {
        events("/a", before, now).iter().map(Event::parts).map(|(word, path, _)| format!("{word} {path}")).collect()
    }

    #[test]
    fn the_first_poll_reports_the_initial_state() {
        assert_eq!(shown(None, &watched(vec![], &[])), ["not found /a"]);
        assert_eq!(shown(None, &watched(vec![node("/a", 1, 1)], &["b"])), ["found /a", "child /a/b"]);
    }

    #[test]
    fn each_change_is_reported() {
        let before = watched(vec![node("/a", 1, 1), node("/a/b", 2, 2), node("/a/b/c", 3, 3), node("/a/d", 4, 4)], &[]);
        let now = watched(vec![node("/a", 1, 7), node("/a/d", 8, 8), node("/a/e", 9, 9)], &[]);
        let expected = ["deleted /a/b/c", "deleted /a/b", "set /a", "deleted /a/d", "created /a/d", "created /a/e"];
        assert_eq!(shown(Some(&before), &now), expected);
    }

    #[test]
    fn added_and_removed_children_are_reported() {
        let (before, now) =
            (watched(vec![node("/a", 1, 1)], &["b", "c"]), watched(vec![node("/a", 1, 1)], &["c", "d"]));
        assert_eq!(shown(Some(&before), &now), ["child gone /a/b", "child /a/d"]);
    }
}
