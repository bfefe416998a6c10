//! The console's part of `/openapi.json`. The schemas name the fields that the page reads; the reports have more.

use serde_json::{Map, Value, json};

use crate::openapi::{body, operation};

pub fn paths() -> impl Iterator<Item = (String, Value)> {
    let read = ["r", "pr", "sloppy_quorum"];
    let write = ["r", "pr", "w", "pw", "sloppy_quorum", "x-riak-vclock"];
    let on_key = |summary, parameters: &[&[&str]], statuses: &[u16]| {
        operation(summary, &[&["console-bucket", "console-key"], &parameters.concat()[..]].concat(), statuses)
    };
    let mut put = on_key(
        "Write a key that has no value, or edit the sibling vtag",
        &[&write, &["vtag", "ttl_ms"]],
        &[204, 408, 409, 415],
    );
    put["requestBody"] = body("*/*");
    let download = on_key("Download the sibling vtag, or a collection", &[&read, &["vtag"]], &[200, 404, 409]);
    let keys = operation("List up to 200 keys", &["console-bucket", "prefix", "pattern", "details", "cursor"], &[200]);
    let elements = on_key("Get a page of a collection", &[&read, &["console-type", "cursor"]], &[200, 409]);
    let summary = "Change an element. The body is a form with its name or index as name, its row's digest, and value";
    let mut change =
        on_key(summary, &[&read, &["w", "pw", "console-type", "console-action", "cursor"]], &[204, 408, 409]);
    change["requestBody"] = body("*/*");
    let search = operation("Get the first 20 matches", &["console-bucket", "console-index", "console-query"], &[200]);
    let top = operation("Get the report of kv-cli top", &["node"], &[200]);
    let get = |summary, schema| json!({ "get": returning(operation(summary, &[], &[200]), schema) });
    let paths = [
        ("session", get("Get the user, the ring epoch and the unreachable nodes", session())),
        ("cluster", get("Get the report of kv-cli cluster status, with advice", cluster())),
        ("nodes", get("Get the report of kv-cli status and the traffic of each node that answers", nodes())),
        ("history", get("Get the nodes' counters of the last 15 minutes, oldest first", history())),
        ("zones", get("Get the round trip and replication lag between zones", zones())),
        ("workload", json!({ "get": returning(top, workload()) })),
        ("keyspace", get("Describe the 1,000 buckets with the most keys", keyspace())),
        ("indexes", get("List the search indexes", indexes())),
        ("search", json!({ "get": returning(search, search_result()) })),
        ("ring", get("Get the ring", ring())),
        ("locate", json!({ "get": returning(on_key("Get the report of kv-cli locate", &[], &[200]), location()) })),
        ("buckets", get("List the buckets that are found within a second", buckets())),
        ("keys", json!({ "get": returning(keys, key_page()) })),
        (
            "key",
            json!({
                "get": returning(on_key("Describe a key's values", &[&read, &["paged"]], &[200, 409]), key()),
                "put": put,
                "delete": on_key("Delete a key that is unchanged", &[&write], &[204, 409]),
            }),
        ),
        ("elements", json!({ "get": returning(elements, element_page()), "post": change })),
        ("resolve", json!({ "post": on_key("Keep only the sibling vtag", &[&write, &["vtag"]], &[204, 409]) })),
        ("download", json!({ "get": download })),
    ];
    paths.into_iter().map(|(name, item)| (format!("/ui/api/{name}"), item))
}

pub fn parameters() -> impl Iterator<Item = (String, Value)> {
    let name = || json!({ "type": "string", "minLength": 1 });
    let parameters = [
        ("console-bucket", "Bucket name, as in kv-cli", name()),
        ("console-key", "Key", name()),
        ("console-index", "The name of a search index", name()),
        ("console-query", "A query of FT.SEARCH, in dialect 2", name()),
        ("console-type", "The collection's type", collection_type()),
        ("console-action", "What to do with the element", one_of(&["add", "edit", "remove"])),
        ("prefix", "List only the keys that start with this", string()),
        ("pattern", "List only the keys that match this glob pattern", string()),
        ("details", "Also return each key's type, size and TTL", boolean()),
        ("paged", "Leave out the rows of a collection that has no siblings", boolean()),
        ("node", "Report only this node", json!({ "type": "integer", "minimum": 0 })),
        ("cursor", "The cursor of the previous page", string()),
        ("ttl_ms", "TTL in milliseconds; 0 removes it", json!({ "type": "integer", "minimum": 0 })),
    ];
    parameters.into_iter().map(|(id, description, schema)| {
        let (name, required) = id.strip_prefix("console-").map_or((id, false), |name| (name, true));
        let parameter =
            json!({ "name": name, "in": "query", "required": required, "description": description, "schema": schema });
        (id.to_string(), parameter)
    })
}

fn session() -> Value {
    object([
        ("cluster", string()),
        ("node", integer()),
        ("user", nullable(string())),
        ("epoch", string()),
        ("has_zones", boolean()),
        ("databases", described(integer(), "The number of Redis databases")),
        ("database_zero", described(string(), "The bucket of Redis database 0; that of database N is dbN")),
        ("can_watch", boolean()),
        ("unreachable", described(nullable(array(integer())), "null without the watch or admin permission")),
    ])
}

fn cluster() -> Value {
    let member = object([
        ("node", integer()),
        ("store", string()),
        ("address", string()),
        ("zone", string()),
        ("weight", integer()),
        ("standing", one_of(&["owner", "replaced", "guest", "leaving", "removed"])),
        ("partitions", integer()),
        ("up", boolean()),
    ]);
    let backup = object([("exists", boolean()), ("age_s", integer())]);
    let archive = object([
        ("place", string()),
        ("from_ms", described(nullable(integer()), "Null until the archive has a window")),
        ("until_ms", integer()),
        ("age_s", integer()),
        ("length_s", integer()),
    ]);
    let change = object([
        ("number", integer()),
        ("direction", one_of(&["forward", "turning_back"])),
        ("descriptions", array(string())),
        ("bytes_left", described(nullable(integer()), "An estimate of what remains to be copied")),
        ("left_ms", described(nullable(integer()), "The time that this takes at the recent rate")),
        ("phases", object(["to_do", "pending", "switched", "draining", "done"].map(|phase| (phase, integer())))),
    ]);
    object([
        ("epoch", string()),
        ("partitions", integer()),
        ("replication", integer()),
        ("members", array(member)),
        ("under_replicated", object([("partitions", integer()), ("without_owner", integer())])),
        ("change", described(nullable(change), "The running rebalance")),
        ("backup", described(nullable(backup), "The age of the newest complete backup, or else of the cluster")),
        ("archives", described(array(archive), "The recovery window of each continuous archive")),
        ("problems", problems()),
    ])
}

fn nodes() -> Value {
    let status = object([
        ("node", integer()),
        ("store", string()),
        ("version", string()),
        ("uptime_s", integer()),
        ("start", integer()),
        ("engine", string()),
        ("sync", string()),
        ("leased", boolean()),
        ("peers", array(object([("node", integer()), ("up", boolean())]))),
        ("read_only", nullable(string())),
        ("disk_bytes", integer()),
        ("disk_free_bytes", nullable(integer())),
        ("hints", described(array(array(integer())), "Pairs of a target node and a count")),
    ]);
    let node = object([("status", status), ("traffic", traffic())]);
    let group = object([
        ("bucket", string()),
        ("leader", nullable(integer())),
        ("voters", integer()),
        ("replicas", integer()),
        ("lag", integer()),
        ("keys", integer()),
        ("bytes", integer()),
    ]);
    let shard = object([
        ("shard", integer()),
        ("slots", object([("first", integer()), ("last", integer())])),
        ("nodes", array(integer())),
        ("commands_per_s", integer()),
        ("group", group.clone()),
    ]);
    object([
        ("latency_bounds_us", array(integer())),
        ("nodes", array(node)),
        ("transactional_buckets", array(group)),
        ("shards", array(shard)),
        ("cordoned", array(integer())),
    ])
}

fn traffic() -> Value {
    let buckets = || described(array(integer()), "Requests since the node started, for each latency bound");
    object([("reads", buckets()), ("writes", buckets()), ("errors", integer())])
}

fn history() -> Value {
    let node = object([
        ("node", integer()),
        ("store", string()),
        ("start", integer()),
        ("hints", integer()),
        ("disk_bytes", integer()),
        ("traffic", traffic()),
    ]);
    array(object([("age_ms", integer()), ("nodes", array(node))]))
}

fn zones() -> Value {
    let round_trip = described(nullable(integer()), "null while the zone is unreachable");
    array(object([("from", string()), ("to", string()), ("round_trip_us", round_trip), ("lag_ms", integer())]))
}

fn workload() -> Value {
    let (rate, nodes) = (|| ("requests_per_s", integer()), || ("nodes", array(integer())));
    let api = || ("api", one_of(&["native", "http", "redis"]));
    let name = || described(nullable(string()), "Percent-encoded; null if there is none or the user may not read it");
    let client = || object([api(), ("host", string()), ("user", nullable(string())), ("name", string())]);
    let node = ["node", "requests_per_s", "connections", "connections_max", "refused_connections"];
    let mut slow = object([
        ("node", integer()),
        ("command", string()),
        ("script", described(nullable(string()), "The digest of EVALSHA, or the function of FCALL")),
        ("bucket", name()),
        ("key", name()),
        ("duration_us", integer()),
        ("age_ms", integer()),
        ("address", string()),
        ("client", client()),
    ]);
    slow["properties"]["source"] = described(nullable(string()), "The script's start, percent-encoded; needs admin");
    object([
        ("warming_up", boolean()),
        ("nodes", array(object(node.map(|field| (field, integer()))))),
        ("missing_nodes", array(integer())),
        ("commands", array(object([api(), ("command", string()), rate()]))),
        ("hot_keys", array(object([("bucket", name()), ("key", name()), rate(), nodes()]))),
        ("slow_requests", array(slow)),
        ("clients", array(json!({ "allOf": [client(), object([("connections", integer()), rate(), nodes()])] }))),
    ])
}

fn keyspace() -> Value {
    let figure = || described(nullable(integer()), "null while it is unknown");
    let bucket = object([
        ("name", bytes()),
        ("kind", one_of(&["ordinary", "merging", "transactional"])),
        ("shards", integer()),
        ("locality", string()),
        ("replicas", integer()),
        ("keys", figure()),
        ("expiring", figure()),
        ("bytes", figure()),
        ("max_bytes", nullable(integer())),
        ("eviction", nullable(string())),
    ]);
    object([("buckets", array(bucket)), ("total", integer())])
}

fn indexes() -> Value {
    let unbuilt = json!({ "type": "number", "description": "The fraction that a build has yet to read" });
    let usage = object([("documents", integer()), ("failures", integer()), ("bytes", integer()), ("unbuilt", unbuilt)]);
    let index = object([("bucket", string()), ("name", string()), ("usage", nullable(usage))]);
    let unanswered = described(array(string()), "The buckets whose indexes are unknown");
    object([("indexes", array(index)), ("unanswered", unanswered)])
}

fn search_result() -> Value {
    let fields = described(array(array(string())), "The first 12");
    let row = object([("name", bytes()), ("fields", fields), ("field_count", integer())]);
    object([("total", integer()), ("rows", array(row))])
}

fn problems() -> Value {
    array(object([
        ("severity", one_of(&["critical", "warning", "notice"])),
        ("summary", string()),
        ("details", array(string())),
        ("commands", array(string())),
        ("is_recovery_step", boolean()),
        ("outage", described(nullable(string()), "summary for the nodes that are down, detail for their effects")),
    ]))
}

fn ring() -> Value {
    let member = object([("node", integer()), ("store", string()), ("zone", string())]);
    let slices = "For each partition, indexes into members: the primaries, then after > the arriving set or after < \
                  the departing set, after - the draining members, and after @ the epoch of the last change";
    object([("epoch", string()), ("members", array(member)), ("slices", described(array(string()), slices))])
}

fn location() -> Value {
    let held = object([("context", string()), ("siblings", array(object([("bytes", nullable(integer()))])))]);
    let replica = object([
        ("node", integer()),
        ("role", one_of(&["owner", "arriving", "departing", "draining", "fallback"])),
        ("holds", json!({ "oneOf": [object([("Ok", nullable(held))]), object([("Err", string())])] })),
        ("hints", array(integer())),
    ]);
    let mut location = object([
        ("token", string()),
        ("partition", integer()),
        ("replicas", array(replica)),
        ("transactions", boolean()),
    ]);
    for name in ["slot", "shard"] {
        location["properties"][name] = described(integer(), "Only in a bucket with several shards");
    }
    location
}

fn buckets() -> Value {
    object([("buckets", array(bytes())), ("complete", boolean())])
}

fn key_page() -> Value {
    let details =
        object([("type", string()), ("size", integer()), ("ttl_ms", nullable(integer())), ("siblings", integer())]);
    object([
        ("keys", array(bytes())),
        ("details", described(array(nullable(details)), "One for each key, if requested")),
        ("cursor", cursor()),
        ("partitions_done", integer()),
        ("partitions", integer()),
    ])
}

fn element_page() -> Value {
    let whole = described(integer(), "The number of cells before the first one that is cut to 8 KiB");
    let cells = described(array(bytes()), "For a stream: the ID, the number of fields, and their names and values");
    let row = object([("cells", cells), ("whole", whole), ("digest", string())]);
    object([("rows", array(row)), ("cursor", cursor())])
}

fn cursor() -> Value {
    described(nullable(string()), "Percent-encoded; null after the last page")
}

fn collection_type() -> Value {
    one_of(&["hash", "set", "zset", "list", "stream"])
}

fn key() -> Value {
    let text = object([
        ("type", one_of(&["string"])),
        ("vtag", string()),
        ("headers", array(array(bytes()))),
        ("data", described(string(), "The first 64 KiB, percent-encoded")),
    ]);
    let rows = described(array(array(bytes())), "The first 1,000 elements, each cut to 1 KiB");
    let groups = described(array(array(bytes())), "A stream's groups: name, last ID, consumers and pending entries");
    let collection = object([("type", collection_type()), ("rows", rows), ("groups", groups)]);
    let size = described(integer(), "Bytes of a string, or elements of a collection");
    let mut value = object([("size", size), ("written_ms", integer()), ("ttl_ms", nullable(integer()))]);
    value["oneOf"] = json!([text, collection]);
    let context = described(nullable(string()), "For the X-Riak-Vclock header of a change, if there are values");
    object([("context", context), ("values", array(value)), ("can_write", boolean())])
}

fn returning(mut operation: Value, schema: Value) -> Value {
    operation["responses"]["200"]["content"] = json!({ "application/json": { "schema": schema } });
    operation
}

fn object<const N: usize>(fields: [(&str, Value); N]) -> Value {
    let required = Vec::from_iter(fields.iter().map(|(name, _)| *name));
    let properties = Map::from_iter(fields.map(|(name, schema)| (name.to_string(), schema)));
    json!({ "type": "object", "required": required, "properties": properties })
}

fn array(items: Value) -> Value {
    json!({ "type": "array", "items": items })
}

fn one_of(names: &[&str]) -> Value {
    json!({ "type": "string", "enum": names })
}

fn nullable(mut schema: Value) -> Value {
    schema["nullable"] = true.into();
    schema
}

fn described(mut schema: Value, description: &str) -> Value {
    schema["description"] = description.into();
    schema
}

fn bytes() -> Value {
    described(string(), "Percent-encoded")
}

fn string() -> Value {
    json!({ "type": "string" })
}

fn integer() -> Value {
    json!({ "type": "integer" })
}

fn boolean() -> Value {
    json!({ "type": "boolean" })
}
