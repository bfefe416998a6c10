//! The console's part of `/openapi.json`. Only the page reads the responses, so `assets/types.d.ts` describes them.

use serde_json::{Value, json};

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
    let get = |summary| json!({ "get": operation(summary, &[], &[200]) });
    let paths = [
        ("session", get("Get the user, the ring epoch and the unreachable nodes")),
        ("cluster", get("Get the report of kv-cli cluster status, with advice")),
        ("nodes", get("Get the report of kv-cli status and the traffic of each node that answers")),
        ("history", get("Get the nodes' counters of the last 15 minutes, oldest first")),
        ("zones", get("Get the round trip and replication lag between zones")),
        ("workload", json!({ "get": top })),
        ("keyspace", get("Describe the 1,000 buckets with the most keys")),
        ("indexes", get("List the search indexes")),
        ("search", json!({ "get": search })),
        ("ring", get("Get the ring")),
        ("locate", json!({ "get": on_key("Get the report of kv-cli locate", &[], &[200]) })),
        ("buckets", get("List the buckets that are found within a second")),
        ("keys", json!({ "get": keys })),
        (
            "key",
            json!({
                "get": on_key("Describe a key's values", &[&read, &["paged"]], &[200, 409]),
                "put": put,
                "delete": on_key("Delete a key that is unchanged", &[&write], &[204, 409]),
            }),
        ),
        ("elements", json!({ "get": elements, "post": change })),
        ("resolve", json!({ "post": on_key("Keep only the sibling vtag", &[&write, &["vtag"]], &[204, 409]) })),
        ("download", json!({ "get": download })),
    ];
    paths.into_iter().map(|(name, item)| (format!("/ui/api/{name}"), item))
}

pub fn parameters() -> impl Iterator<Item = (String, Value)> {
    let name = || json!({ "type": "string", "minLength": 1 });
    let string = || json!({ "type": "string" });
    let boolean = || json!({ "type": "boolean" });
    let parameters = [
        ("console-bucket", "Bucket name, as in kv-cli", name()),
        ("console-key", "Key", name()),
        ("console-index", "The name of a search index", name()),
        ("console-query", "A query of FT.SEARCH, in dialect 2", name()),
        ("console-type", "The collection's type", one_of(&["hash", "set", "zset", "list", "stream"])),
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

fn one_of(names: &[&str]) -> Value {
    json!({ "type": "string", "enum": names })
}
