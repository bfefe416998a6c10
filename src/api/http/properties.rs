//! Properties of buckets, by Riak's names.
//!
//! What means something here is a property of the bucket like any other, kept in the coordination service; `kv-cli bucket` shows the same.
//! What means nothing here (hooks, limits of vector clocks) is kept beside it as it was given, and given back.
//!
//! `allow_mult` says whether a key may ever have siblings. False is `conflict = "lww"`: of concurrent writes, those with an old context included,
//! the newest is all that is read. True is `conflict = "siblings"`, and who sets it gets `blind_write = "sibling"` as well: in Riak a write without a
//! context is a sibling of what is there.

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Map, Value, json};
use tokio::time::sleep;

use super::desk::Desk;
use super::refusal::Refusal;
use super::target::{escape, type_and_name};
use crate::coordination::registry::properties;
use crate::core::access::Need;
use crate::core::bucket::{Bucket, Buckets, Conflict, QuorumSize};
use crate::core::id::Epoch;
use crate::core::key::DEFAULT_BUCKET;
use crate::node::access::Caller;
use crate::node::gateway::GatewayConnection;
use crate::wire::tree::{TreeAnswer, TreeFailure, TreeRequest};

/// Below it stands, for each bucket, what means nothing here.
const KEPT: &str = "/riak";
/// Both say how concurrent writes end, and are kept as they were given as well: either alone is enough for a single value.
const ALLOW_MULT: &str = "allow_mult";
const LAST_WRITE_WINS: &str = "last_write_wins";
/// How long the coordination service may take.
const PATIENCE: Duration = Duration::from_secs(10);
/// How often a change of what is kept is tried while others change it too.
const ATTEMPTS: u32 = 5;
/// How long a change waits until this node goes by it, and how often it looks.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// The properties of a bucket, as an object.
pub async fn get(desk: &Desk, caller: &Caller, bucket: &[u8]) -> Result<Value, Refusal> {
    caller.may(Need::Properties(bucket))?;
    let gateway = gateway(desk)?;
    let known = gateway.perform(TreeRequest::Buckets, PATIENCE).await;
    let (properties, n) = match known {
        Ok(TreeAnswer::Buckets(report)) => {
            let all = Buckets::new(report.buckets.iter().map(|(name, bucket)| (name, bucket)));
            let properties = all.get(bucket).clone();
            (properties.clone(), properties.n.unwrap_or(report.replication))
        }
        // Without the service this node still knows what it goes by.
        _ => desk.with(|node| {
            let view = node.ring.load();
            let properties = view.buckets.get(bucket).clone();
            (properties.clone(), properties.n.unwrap_or(view.ring.replication))
        })?,
    };
    let kept = kept(&gateway, bucket).await.map_or_else(|_| Map::new(), |(kept, _)| kept);
    let used = used(bucket, &properties, n, &kept);
    Ok(Value::Object(unused().into_iter().chain(kept).chain(used).collect()))
}

/// Changes those that a body names; without one, all.
pub async fn change(desk: &Desk, caller: &Caller, bucket: &[u8], body: Option<&[u8]>) -> Result<(), Refusal> {
    caller.may(Need::to_configure(bucket))?;
    let (verb, changed) = match body {
        Some(body) => ("set", set(desk, bucket, body).await),
        None => ("reset", reset(desk, bucket).await),
    };
    caller.changed(&format!("bucket {verb} {}", bucket.escape_ascii()), &changed);
    changed
}

/// Changes those that the body names: `{"props":{...}}`.
async fn set(desk: &Desk, bucket: &[u8], body: &[u8]) -> Result<(), Refusal> {
    let form = || Refusal::bad("bucket PUT must be a JSON object of the form:\n{\"props\":{...bucket properties...}}");
    let body: Value = serde_json::from_slice(body).map_err(|_| form())?;
    let given = body.get("props").and_then(Value::as_object).ok_or_else(form)?;
    let (bucket_name, gateway) = (text(bucket)?, gateway(desk)?);
    let (present, n) = desk.with(|node| {
        let view = node.ring.load();
        let bucket = view.buckets.get(bucket).clone();
        (bucket.clone(), bucket.n.unwrap_or(view.ring.replication))
    })?;
    let is_single = match given.contains_key(LAST_WRITE_WINS) {
        true => flag_of(&kept(&gateway, bucket).await?.0, ALLOW_MULT) == Some(false),
        false => false,
    };
    let (changes, rest) = changes(given, &present, n, is_single)?;
    if !changes.is_empty() {
        apply(desk, &gateway, bucket_name, changes).await?;
    }
    if !rest.is_empty() {
        keep(&gateway, bucket, rest).await?;
    }
    Ok(())
}

/// Gives a bucket the properties of `default` again.
async fn reset(desk: &Desk, bucket: &[u8]) -> Result<(), Refusal> {
    let (bucket_name, gateway) = (text(bucket)?, gateway(desk)?);
    let (default, has_fewer) = desk.with(|node| {
        let view = node.ring.load();
        let n = |bucket: &Bucket| bucket.n.unwrap_or(view.ring.replication);
        let default = match bucket == DEFAULT_BUCKET.as_bytes() {
            true => Bucket::default(),
            false => view.buckets.get(DEFAULT_BUCKET.as_bytes()).clone(),
        };
        let has_fewer = n(view.buckets.get(bucket)) < n(&default);
        (default, has_fewer)
    })?;
    let all = properties(&default).map(|(name, value)| (name.to_string(), value));
    // The further owners hold nothing of the bucket: n can only be lowered.
    let changes = all.into_iter().filter(|(name, _)| name != "n" || !has_fewer).collect();
    apply(desk, &gateway, bucket_name, changes).await?;
    match gateway.perform(TreeRequest::Delete { path: path(bucket), expected: None }, PATIENCE).await {
        Ok(_) | Err(TreeFailure::NoNode { .. }) => Ok(()),
        Err(failure) => Err(failure.into()),
    }
}

fn gateway(desk: &Desk) -> Result<GatewayConnection, Refusal> {
    desk.with(|node| GatewayConnection::new(node.gateway.clone()))
}

fn text(bucket: &[u8]) -> Result<String, Refusal> {
    let text = std::str::from_utf8(bucket);
    text.map(String::from).map_err(|_| Refusal::bad("a bucket with properties of its own must have a name in UTF-8"))
}

async fn apply(
    desk: &Desk,
    gateway: &GatewayConnection,
    bucket: String,
    properties: Vec<(String, String)>,
) -> Result<(), Refusal> {
    let set = gateway.perform(TreeRequest::SetBucket { bucket, properties }, PATIENCE).await?;
    if let TreeAnswer::BucketSet { epoch, .. } = set {
        follow(desk, epoch).await?;
    }
    Ok(())
}

/// Waits a moment until this node goes by the ring of that epoch: who changes a bucket expects the next request to follow.
async fn follow(desk: &Desk, epoch: Epoch) -> Result<(), Refusal> {
    let waiting = async {
        while desk.with(|node| node.ring.load().ring.epoch < epoch)? {
            sleep(LOOK_EVERY).await;
        }
        Ok::<(), Refusal>(())
    };
    tokio::time::timeout(FOLLOWED_WITHIN, waiting).await.unwrap_or(Ok(()))
}

/// What means something here, beside what is `kept`.
fn used(name: &[u8], bucket: &Bucket, n: u8, kept: &Map<String, Value>) -> Map<String, Value> {
    let (_, name) = type_and_name(name);
    let siblings = bucket.conflict == Conflict::Siblings;
    let used = json!({
        "name": String::from_utf8_lossy(name),
        "n_val": n,
        "r": bucket.r,
        "w": bucket.w,
        "pr": bucket.pr,
        "pw": bucket.pw,
        "notfound_ok": bucket.notfound_ok,
        "basic_quorum": bucket.basic_quorum,
        ALLOW_MULT: siblings,
        LAST_WRITE_WINS: !siblings && flag_of(kept, LAST_WRITE_WINS) != Some(false),
    });
    let Value::Object(used) = used else { return Map::new() };
    used
}

/// What means nothing here, as a bucket of Riak has it that nobody has changed.
fn unused() -> Map<String, Value> {
    let unused = json!({
        "dw": "quorum",
        "rw": "quorum",
        "node_confirms": 0,
        "dvv_enabled": true,
        "write_once": false,
        "precommit": [],
        "postcommit": [],
        "old_vclock": 86400,
        "young_vclock": 20,
        "big_vclock": 50,
        "small_vclock": 50,
        "chash_keyfun": { "mod": "riak_core_util", "fun": "chash_std_keyfun" },
        "linkfun": { "mod": "riak_kv_wm_link_walker", "fun": "mapreduce_linkfun" },
    });
    let Value::Object(unused) = unused else { return Map::new() };
    unused
}

/// Properties by the bucket's names, and what is only kept, by Riak's.
type Changes = (Vec<(String, String)>, Map<String, Value>);

/// From Riak's names to the bucket's. `present` are the bucket's properties, with `n` replicas, and `is_single` whether it was said before that it
/// has no siblings.
fn changes(given: &Map<String, Value>, present: &Bucket, n: u8, is_single: bool) -> Result<Changes, Refusal> {
    let (mut changes, mut kept) = (vec![], Map::new());
    let mut set = |name: &str, value: String| changes.push((name.to_string(), value));
    let mut w = None;
    for (name, value) in given {
        let wrong = |right: &str| Refusal::bad(format!("{value} is no {name} of a bucket: give {right}"));
        let flag = || value.as_bool().ok_or_else(|| wrong("true or false"));
        let size = || {
            let word = value.as_str().map_or_else(|| value.to_string(), String::from);
            word.parse::<QuorumSize>().map_err(|_| wrong("a number from 0 to 255, or one, quorum or all"))
        };
        match name.as_str() {
            "name" => {}
            "n_val" => set("n", value.to_string()),
            "r" | "pr" | "pw" => set(name, size()?.to_string()),
            "w" => w = Some(size()?),
            "notfound_ok" | "basic_quorum" => set(name, flag()?.to_string()),
            ALLOW_MULT | LAST_WRITE_WINS => _ = kept.insert(name.clone(), flag()?.into()),
            _ => {
                if name == "dw" || name == "node_confirms" {
                    size()?;
                }
                kept.insert(name.clone(), value.clone());
            }
        }
    }
    let (allow_mult, last_wins) = (flag_of(&kept, ALLOW_MULT), flag_of(&kept, LAST_WRITE_WINS));
    match (allow_mult.or(is_single.then_some(false)), last_wins) {
        (None, None) => {}
        (Some(false), _) | (_, Some(true)) => set("conflict", "lww".into()),
        _ => set("conflict", "siblings".into()),
    }
    if let Some(allow_mult) = allow_mult {
        set("blind_write", if allow_mult { "sibling" } else { "supersede" }.into());
    }
    // What is written is durable here: w is the largest of all that ask for something like it.
    let n = given.get("n_val").and_then(Value::as_u64).and_then(|n| u8::try_from(n).ok()).unwrap_or(n);
    let asked = |name: &str| {
        let value = given.get(name)?;
        Some(value.as_str().map_or_else(|| value.to_string(), String::from).parse::<QuorumSize>().ok()?.of(n))
    };
    let least = asked("dw").max(asked("node_confirms")).unwrap_or(0);
    match w {
        Some(w) if w.of(n) >= least => changes.push(("w".into(), w.to_string())),
        None if present.w.of(n) >= least => {}
        _ => changes.push(("w".into(), least.to_string())),
    }
    Ok((changes, kept))
}

fn flag_of(kept: &Map<String, Value>, name: &str) -> Option<bool> {
    kept.get(name).and_then(Value::as_bool)
}

fn path(bucket: &[u8]) -> String {
    // No name may be '.' or '..'.
    format!("{KEPT}/props-{}", escape(bucket))
}

/// What is kept of a bucket, and the version of its node if there is one.
async fn kept(gateway: &GatewayConnection, bucket: &[u8]) -> Result<(Map<String, Value>, Option<u64>), TreeFailure> {
    match gateway.perform(TreeRequest::Get { path: path(bucket), sync: false }, PATIENCE).await {
        Ok(TreeAnswer::Node(node)) => {
            Ok((serde_json::from_slice(&node.data).unwrap_or_default(), Some(node.stat.version)))
        }
        Ok(_) | Err(TreeFailure::NoNode { .. }) => Ok((Map::new(), None)),
        Err(failure) => Err(failure),
    }
}

/// Adds to what is kept of a bucket.
async fn keep(gateway: &GatewayConnection, bucket: &[u8], given: Map<String, Value>) -> Result<(), Refusal> {
    let create = |path: String, data| TreeRequest::Create { path, data, sequential: false, held: false };
    let mut attempts = 0;
    loop {
        let (mut kept, version) = kept(gateway, bucket).await?;
        kept.extend(given.clone());
        let data = Bytes::from(Value::Object(kept).to_string());
        let write = match version {
            Some(version) => TreeRequest::Set { path: path(bucket), data, expected: Some(version) },
            None => create(path(bucket), data),
        };
        let written = gateway.perform(write, PATIENCE).await;
        attempts += 1;
        match written {
            Ok(_) => return Ok(()),
            Err(failure) if attempts == ATTEMPTS => return Err(failure.into()),
            Err(TreeFailure::NoNode { .. }) => {
                // The first of all. Somebody else may make the folder at the same time.
                let _ = gateway.perform(create(KEPT.into(), Bytes::new()), PATIENCE).await;
            }
            Err(TreeFailure::BadVersion { .. } | TreeFailure::NodeExists { .. }) => {}
            Err(failure) => return Err(failure.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(given: Value) -> (Vec<(String, String)>, Map<String, Value>) {
        changes(given.as_object().unwrap(), &Bucket::default(), 3, false).unwrap()
    }

    fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
    }

    #[test]
    fn riaks_names_for_what_there_is() {
        let (changes, kept) = changed(json!({ "name": "b", "n_val": 2, "r": "one", "w": 2, "young_vclock": 7 }));
        let wanted = [("n", "2"), ("r", "one"), ("w", "2")];
        assert_eq!((changes, kept), (pairs(&wanted), json!({ "young_vclock": 7 }).as_object().unwrap().clone()));
    }

    /// What is given; whether it was said before that the bucket has no siblings; how concurrent writes end, and those without a context.
    #[test]
    fn no_siblings_are_promised_and_kept() {
        let (lww, siblings) = (("conflict", "lww"), ("conflict", "siblings"));
        let (supersede, sibling) = (("blind_write", "supersede"), ("blind_write", "sibling"));
        for (given, is_single, wanted) in [
            (json!({ "allow_mult": false }), false, &[lww, supersede][..]),
            (json!({ "allow_mult": false, "last_write_wins": false }), false, &[lww, supersede]),
            (json!({ "allow_mult": true }), true, &[siblings, sibling]),
            (json!({ "allow_mult": true, "last_write_wins": true }), false, &[lww, sibling]),
            (json!({ "last_write_wins": true }), false, &[lww]),
            (json!({ "last_write_wins": false }), false, &[siblings]),
            (json!({ "last_write_wins": false }), true, &[lww]),
        ] {
            let changed = changes(given.as_object().unwrap(), &Bucket::default(), 3, is_single).unwrap();
            assert_eq!(changed.0, pairs(wanted), "{given}");
        }
    }

    /// Also of a bucket that was made otherwise.
    #[test]
    fn none_are_promised_where_there_may_be_some() {
        let plain = json!({ "last_write_wins": false }).as_object().unwrap().clone();
        for (conflict, kept, shown_as) in [
            (Conflict::Siblings, Map::new(), json!([true, false])),
            (Conflict::Lww, Map::new(), json!([false, true])),
            (Conflict::Lww, plain, json!([false, false])),
        ] {
            let shown = used(b"b", &Bucket { conflict, ..Bucket::default() }, 3, &kept);
            assert_eq!(json!([shown[ALLOW_MULT], shown[LAST_WRITE_WINS]]), shown_as);
        }
    }

    #[test]
    fn w_is_the_largest_of_what_is_asked() {
        assert_eq!(changed(json!({ "w": 1, "dw": 2 })).0, pairs(&[("w", "2")]));
        assert_eq!(changed(json!({ "dw": "one" })).0, pairs(&[]), "the bucket's w is more");
        assert_eq!(changed(json!({ "node_confirms": 3 })).0, pairs(&[("w", "3")]));
    }

    #[test]
    fn what_was_set_is_shown() {
        let bucket = Bucket { conflict: Conflict::Lww, r: QuorumSize::One, ..Bucket::default() };
        let shown = used(b"types/t/b", &bucket, 3, &Map::new());
        assert_eq!((&shown["name"], &shown["r"], &shown["w"]), (&json!("b"), &json!("one"), &json!("quorum")));
        assert_eq!((&shown["allow_mult"], &shown["last_write_wins"]), (&json!(false), &json!(true)));
    }

    #[test]
    fn what_cannot_be_is_refused() {
        let refused =
            |given: Value| changes(given.as_object().unwrap(), &Bucket::default(), 3, false).unwrap_err().to_string();
        assert_eq!(
            refused(json!({ "allow_mult": "yes" })),
            "400 Bad Request: \"yes\" is no allow_mult of a bucket: give true or false"
        );
        assert!(refused(json!({ "dw": "most" })).contains("is no dw of a bucket: give a number"));
    }
}
