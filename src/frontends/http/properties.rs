//! Bucket properties under Riak's names.
//!
//! Properties that KV implements map to the bucket's own, as shown by `kv-cli bucket`. The others, such as hooks and
//! vector clock limits, are stored in the coordination service and returned unchanged, but have no effect.
//!
//! `allow_mult = false` sets `conflict = "lww"`. `allow_mult = true` sets `conflict = "siblings"` and also
//! `blind_write = "sibling"`, because in Riak a write without a context creates a sibling. `datatype` sets
//! `collections = "merge"`. It and `locality` are the only properties of a bucket type.

use std::time::Duration;

use bytes::Bytes;
use kv_core::access::Need;
use kv_core::bucket::{BucketSettings, Buckets, Conflict, PROPERTIES, Property, QuorumSize, TYPES, type_of};
use kv_core::id::Epoch;
use kv_core::key::DEFAULT_BUCKET;
use kv_node::admin::gateway::GatewayConnection;
use kv_node::clients::access::Caller;
use kv_wire::tree::{TreeAnswer, TreeFailure, TreeRequest};
use serde_json::{Map, Value, json};
use tokio::time::sleep;

use super::backend::Backend;
use super::datatypes::is_data_type;
use super::error::{HttpError, HttpResult};
use super::target::{escape, type_and_name};

/// Parent of the znodes that hold each bucket's Riak-only properties.
const RIAK_ROOT: &str = "/riak";
/// Either of these two can select last-write-wins, so both are also stored as given.
const ALLOW_MULT: &str = "allow_mult";
const LAST_WRITE_WINS: &str = "last_write_wins";
const TRANSACTIONS: &str = "transactions";
const COLLECTIONS: &str = "collections";
const DATATYPE: &str = "datatype";
const LOCALITY: &str = "locality";
const TIMEOUT: Duration = Duration::from_secs(10);
/// Attempts of a contended update of the Riak-only properties.
const ATTEMPTS: u32 = 5;
/// How long a change waits for this node to apply it.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub async fn get(backend: &Backend, caller: &Caller, bucket: &[u8]) -> HttpResult<Value> {
    caller.may(Need::Properties(bucket))?;
    let gateway = gateway(backend)?;
    let (all, replication) = load_buckets(backend, &gateway).await?;
    let properties = all.settings(bucket);
    let n = properties.n.unwrap_or(replication);
    let riak_only = load_riak_only(&gateway, bucket).await.map_or_else(|_| Map::new(), |(riak_only, _)| riak_only);
    let implemented = implemented(bucket, properties, n, &riak_only);
    Ok(Value::Object(ignored_defaults().into_iter().chain(riak_only).chain(implemented).collect()))
}

/// All buckets and the replication factor. Without the coordination service, returns this node's copy.
async fn load_buckets(backend: &Backend, gateway: &GatewayConnection) -> HttpResult<(Buckets, u8)> {
    if let Ok(TreeAnswer::Buckets(report)) = gateway.perform(TreeRequest::Buckets, TIMEOUT).await {
        return Ok((Buckets::resolve(report.buckets.settings), report.replication));
    }
    backend.with_node(|node| {
        let view = node.ring.load();
        (view.buckets.clone(), view.ring.replication)
    })
}

/// The properties of the bucket type whose own are stored under `name`.
pub async fn get_type(backend: &Backend, caller: &Caller, name: &[u8]) -> HttpResult<Value> {
    let mut properties = get(backend, caller, DEFAULT_BUCKET.as_bytes()).await?;
    let any_bucket = [name, b"/"].concat();
    let mut own = backend.with_node(|node| json!(node.ring.load().buckets.settings(&any_bucket)))?;
    for Property { name, .. } in
        http_properties().filter(|property| !property.is_inherited || property.name == LOCALITY)
    {
        properties[name] = own[name].take();
    }
    if let Some(data_type) = data_type(backend, &any_bucket).await? {
        properties[DATATYPE] = data_type;
    }
    Ok(properties)
}

pub async fn change_type(backend: &Backend, caller: &Caller, name: &[u8], body: &[u8]) -> HttpResult<()> {
    caller.may(Need::to_configure(name))?;
    let given = serde_json::from_slice::<Value>(body).unwrap_or_default();
    let is_valid =
        given["props"].as_object().is_some_and(|all| all.keys().all(|name| name == DATATYPE || name == LOCALITY));
    if !is_valid || [&b""[..], DEFAULT_BUCKET.as_bytes()].contains(&&name[TYPES.len()..]) {
        return Err(HttpError::bad_request(
            "only a named bucket type has properties of its own: {\"props\":{\"datatype\":\"counter|set|map\"}} and \
             locality; set the others on its buckets",
        ));
    }
    change(backend, caller, name, Some(body)).await
}

/// The `datatype` of a bucket or of its type, if this node can read it.
pub async fn data_type(backend: &Backend, bucket: &[u8]) -> HttpResult<Option<Value>> {
    let gateway = gateway(backend)?;
    for name in type_of(bucket).into_iter().chain([bucket]) {
        if let Some(found) = load_riak_only(&gateway, name).await.ok().and_then(|(mut all, _)| all.remove(DATATYPE)) {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// Sets the properties in `body`, or resets all of them if there is none.
pub async fn change(backend: &Backend, caller: &Caller, bucket: &[u8], body: Option<&[u8]>) -> HttpResult<()> {
    caller.may(Need::to_configure(bucket))?;
    let (verb, changed) = match body {
        Some(body) => ("set", set(backend, bucket, body).await),
        None => ("reset", reset(backend, bucket).await),
    };
    caller.changed(&format!("bucket {verb} {}", bucket.escape_ascii()), &changed);
    changed
}

async fn set(backend: &Backend, bucket: &[u8], body: &[u8]) -> HttpResult<()> {
    let form = || {
        HttpError::bad_request("bucket PUT must be a JSON object of the form:\n{\"props\":{...bucket properties...}}")
    };
    let body: Value = serde_json::from_slice(body).map_err(|_| form())?;
    let given = body.get("props").and_then(Value::as_object).ok_or_else(form)?;
    let (bucket_name, gateway) = (text(bucket)?, gateway(backend)?);
    let (present, n) = backend.with_node(|node| {
        let view = node.ring.load();
        let bucket = view.buckets.settings(bucket).clone();
        (bucket.clone(), bucket.n.unwrap_or(view.ring.replication))
    })?;
    let is_single = match given.contains_key(LAST_WRITE_WINS) {
        true => flag_of(&load_riak_only(&gateway, bucket).await?.0, ALLOW_MULT) == Some(false),
        false => false,
    };
    let (changes, rest) = changes(given, &present, n, is_single)?;
    if !changes.is_empty() {
        apply(backend, &gateway, bucket_name, changes).await?;
    }
    if !rest.is_empty() {
        store_riak_only(&gateway, bucket, rest).await?;
    }
    Ok(())
}

/// Restores the properties of the `default` bucket. The kind of the bucket and the Redis databases stay as they are.
async fn reset(backend: &Backend, bucket: &[u8]) -> HttpResult<()> {
    let (bucket_name, gateway) = (text(bucket)?, gateway(backend)?);
    let view = backend.with_node(|node| node.ring.load_full())?;
    let default = match bucket == DEFAULT_BUCKET.as_bytes() {
        true => BucketSettings::default(),
        false => view.buckets.settings(DEFAULT_BUCKET.as_bytes()).inherited(),
    };
    let present = view.buckets.settings(bucket);
    let wanted = default.with_transactions(present.transactions);
    let n = |bucket: &BucketSettings| bucket.n.unwrap_or(view.ring.replication);
    let is_reset = |property: &&Property| match property.name {
        TRANSACTIONS | COLLECTIONS | "resp_strict" => false,
        _ if property.is_for_databases => false,
        // `n` can only be lowered, because additional primaries would have none of the bucket's data.
        "n" => n(present) >= n(&wanted),
        _ => true,
    };
    let changes =
        PROPERTIES.iter().filter(is_reset).map(|property| (property.name.into(), property.get(&wanted))).collect();
    apply(backend, &gateway, bucket_name, changes).await?;
    match gateway.perform(TreeRequest::Delete { path: path(bucket), expected: None }, TIMEOUT).await {
        Ok(_) | Err(TreeFailure::NoNode { .. }) => Ok(()),
        Err(failure) => Err(failure.into()),
    }
}

fn gateway(backend: &Backend) -> HttpResult<GatewayConnection> {
    backend.with_node(|node| GatewayConnection::new(node.gateway.clone()))
}

fn text(bucket: &[u8]) -> HttpResult<String> {
    let text = std::str::from_utf8(bucket);
    text.map(String::from).map_err(|_| HttpError::bad_request("setting properties requires a UTF-8 bucket name"))
}

async fn apply(
    backend: &Backend,
    gateway: &GatewayConnection,
    bucket: String,
    properties: Vec<(String, String)>,
) -> HttpResult<()> {
    let set = gateway.perform(TreeRequest::SetBucket { bucket, properties }, TIMEOUT).await?;
    if let TreeAnswer::BucketSet { epoch, .. } = set {
        wait_for_epoch(backend, epoch).await?;
    }
    Ok(())
}

/// Waits briefly until this node uses the ring of `epoch`, so that the client's next request sees the change.
async fn wait_for_epoch(backend: &Backend, epoch: Epoch) -> HttpResult<()> {
    let waiting = async {
        while backend.with_node(|node| node.ring.load().ring.epoch < epoch)? {
            sleep(POLL_INTERVAL).await;
        }
        Ok::<(), HttpError>(())
    };
    tokio::time::timeout(APPLY_TIMEOUT, waiting).await.unwrap_or(Ok(()))
}

fn http_properties() -> impl Iterator<Item = &'static Property> {
    PROPERTIES.iter().filter(|property| property.is_in_http)
}

/// The properties that KV implements.
fn implemented(name: &[u8], bucket: &BucketSettings, n: u8, riak_only: &Map<String, Value>) -> Map<String, Value> {
    let (_, name) = type_and_name(name);
    let (mut values, siblings) = (json!(bucket), bucket.conflict == Conflict::Siblings);
    let renamed = [
        ("name", json!(String::from_utf8_lossy(name))),
        ("n_val", json!(n)),
        (ALLOW_MULT, json!(siblings)),
        (LAST_WRITE_WINS, json!(!siblings && flag_of(riak_only, LAST_WRITE_WINS) != Some(false))),
    ];
    let native = http_properties().map(|property| (property.name, values[property.name].take()));
    native.chain(renamed).map(|(name, value)| (name.into(), value)).collect()
}

/// Riak's defaults for the properties that KV ignores.
fn ignored_defaults() -> Map<String, Value> {
    let ignored_defaults = json!({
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
    let Value::Object(ignored_defaults) = ignored_defaults else { return Map::new() };
    ignored_defaults
}

/// Changes to native properties, and Riak-only properties to store.
type Changes = (Vec<(String, String)>, Map<String, Value>);

/// Translates Riak's properties for a bucket with `n` replicas. `is_single` means that `allow_mult = false` is stored.
fn changes(given: &Map<String, Value>, present: &BucketSettings, n: u8, is_single: bool) -> HttpResult<Changes> {
    let (mut changes, mut riak_only) = (vec![], Map::new());
    let mut set = |name: &str, value: String| changes.push((name.to_string(), value));
    let mut w = None;
    for (name, value) in given {
        let wrong =
            |expected: &str| HttpError::bad_request(format!("invalid value {value} for {name}: expected {expected}"));
        let flag = || value.as_bool().ok_or_else(|| wrong("true or false"));
        let text = match value {
            Value::Null => "none".into(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        let size = || text.parse::<QuorumSize>().map_err(|_| wrong("a number from 0 to 255, or one, quorum or all"));
        match name.as_str() {
            "name" => {}
            "n_val" => set("n", value.to_string()),
            "w" => w = Some(size()?),
            // Clients send back the properties that they have read.
            TRANSACTIONS if flag()? == present.transactions => {}
            DATATYPE if !value.as_str().is_some_and(is_data_type) => return Err(wrong("counter, set or map")),
            DATATYPE => {
                set(COLLECTIONS, "merge".into());
                riak_only.insert(name.clone(), value.clone());
            }
            _ if let Some(property) = http_properties().find(|property| property.name == name) => {
                set(name, property.normalize(&text).map_err(|_| wrong(&property.syntax()))?);
            }
            ALLOW_MULT | LAST_WRITE_WINS => _ = riak_only.insert(name.clone(), flag()?.into()),
            _ => {
                if name == "dw" || name == "node_confirms" {
                    size()?;
                }
                riak_only.insert(name.clone(), value.clone());
            }
        }
    }
    let (allow_mult, last_wins) = (flag_of(&riak_only, ALLOW_MULT), flag_of(&riak_only, LAST_WRITE_WINS));
    match (allow_mult.or(is_single.then_some(false)), last_wins) {
        (None, None) => {}
        (Some(false), _) | (_, Some(true)) => set("conflict", "lww".into()),
        _ => set("conflict", "siblings".into()),
    }
    if let Some(allow_mult) = allow_mult {
        set("blind_write", if allow_mult { "sibling" } else { "supersede" }.into());
    }
    // Every acknowledged write is durable and on its own node, so W is the largest of w, dw and node_confirms.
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
    Ok((changes, riak_only))
}

fn flag_of(riak_only: &Map<String, Value>, name: &str) -> Option<bool> {
    riak_only.get(name).and_then(Value::as_bool)
}

fn path(bucket: &[u8]) -> String {
    // The prefix avoids the invalid znode names `.` and `..`.
    format!("{RIAK_ROOT}/props-{}", escape(bucket))
}

/// A bucket's Riak-only properties, and the version of their znode if it exists.
async fn load_riak_only(
    gateway: &GatewayConnection,
    bucket: &[u8],
) -> Result<(Map<String, Value>, Option<u64>), TreeFailure> {
    match gateway.perform(TreeRequest::Get { path: path(bucket), sync: false }, TIMEOUT).await {
        Ok(TreeAnswer::Node(node)) => {
            Ok((serde_json::from_slice(&node.data).unwrap_or_default(), Some(node.stat.version)))
        }
        Ok(_) | Err(TreeFailure::NoNode { .. }) => Ok((Map::new(), None)),
        Err(failure) => Err(failure),
    }
}

/// Merges `given` into the stored Riak-only properties.
async fn store_riak_only(gateway: &GatewayConnection, bucket: &[u8], given: Map<String, Value>) -> HttpResult<()> {
    let create = |path: String, data| TreeRequest::Create { path, data, sequential: false, held: false };
    let mut attempts = 0;
    loop {
        let (mut riak_only, version) = load_riak_only(gateway, bucket).await?;
        riak_only.extend(given.clone());
        let data = Bytes::from(Value::Object(riak_only).to_string());
        let write = match version {
            Some(version) => TreeRequest::Set { path: path(bucket), data, expected: Some(version) },
            None => create(path(bucket), data),
        };
        let written = gateway.perform(write, TIMEOUT).await;
        attempts += 1;
        match written {
            Ok(_) => return Ok(()),
            Err(failure) if attempts == ATTEMPTS => return Err(failure.into()),
            Err(TreeFailure::NoNode { .. }) => {
                // The parent is missing. Another request may be creating it too.
                let _ = gateway.perform(create(RIAK_ROOT.into(), Bytes::new()), TIMEOUT).await;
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
        changes(given.as_object().unwrap(), &BucketSettings::default(), 3, false).unwrap()
    }

    fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
    }

    #[test]
    fn riak_names_are_translated() {
        let (changes, riak_only) = changed(json!({ "name": "b", "n_val": 2, "r": "one", "w": 2, "young_vclock": 7 }));
        let wanted = [("n", "2"), ("r", "one"), ("w", "2")];
        assert_eq!((changes, riak_only), (pairs(&wanted), json!({ "young_vclock": 7 }).as_object().unwrap().clone()));
    }

    /// Each case: the request, whether `allow_mult = false` is stored, and the native properties that result.
    #[test]
    fn allow_mult_and_last_write_wins_select_the_conflict_mode() {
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
            let changed = changes(given.as_object().unwrap(), &BucketSettings::default(), 3, is_single).unwrap();
            assert_eq!(changed.0, pairs(wanted), "{given}");
        }
    }

    /// Includes buckets that were configured through other APIs.
    #[test]
    fn allow_mult_reflects_the_conflict_mode() {
        let plain = json!({ "last_write_wins": false }).as_object().unwrap().clone();
        for (conflict, riak_only, shown_as) in [
            (Conflict::Siblings, Map::new(), json!([true, false])),
            (Conflict::Lww, Map::new(), json!([false, true])),
            (Conflict::Lww, plain, json!([false, false])),
        ] {
            let shown = implemented(b"b", &BucketSettings { conflict, ..BucketSettings::default() }, 3, &riak_only);
            assert_eq!(json!([shown[ALLOW_MULT], shown[LAST_WRITE_WINS]]), shown_as);
        }
    }

    #[test]
    fn dw_and_node_confirms_raise_w() {
        assert_eq!(changed(json!({ "w": 1, "dw": 2 })).0, pairs(&[("w", "2")]));
        assert_eq!(changed(json!({ "dw": "one" })).0, pairs(&[]), "the bucket's w is more");
        assert_eq!(changed(json!({ "node_confirms": 3 })).0, pairs(&[("w", "3")]));
    }

    #[test]
    fn native_properties_are_reported() {
        let bucket = BucketSettings { conflict: Conflict::Lww, r: QuorumSize::One, ..BucketSettings::default() };
        let shown = implemented(b"types/t/b", &bucket, 3, &Map::new());
        assert_eq!((&shown["name"], &shown["r"], &shown["w"]), (&json!("b"), &json!("one"), &json!("quorum")));
        assert_eq!((&shown["allow_mult"], &shown["last_write_wins"]), (&json!(false), &json!(true)));
    }

    #[test]
    fn invalid_values_are_rejected() {
        let refused = |given: Value| {
            changes(given.as_object().unwrap(), &BucketSettings::default(), 3, false).unwrap_err().to_string()
        };
        assert_eq!(
            refused(json!({ "allow_mult": "yes" })),
            "400 Bad Request: invalid value \"yes\" for allow_mult: expected true or false"
        );
        assert!(refused(json!({ "dw": "most" })).contains("for dw: expected a number"));
    }
}
