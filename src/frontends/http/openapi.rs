//! The OpenAPI 3.0 description of the HTTP API.

use serde_json::{Map, Value, json};

use super::console;

/// The path prefixes before `/buckets`, with their parameters.
const TYPES: [(&str, &[&str]); 2] = [("", &[]), ("/types/{type}", &["type"])];

/// The parameters of each operation.
const READ: [&str; 10] = [
    "r",
    "pr",
    "n_val",
    "sloppy_quorum",
    "locality",
    "timeout",
    "notfound_ok",
    "basic_quorum",
    "vtag",
    "if-none-match",
];
const WRITE: [&str; 12] = [
    "w",
    "pw",
    "dw",
    "node_confirms",
    "n_val",
    "sloppy_quorum",
    "locality",
    "timeout",
    "returnbody",
    "x-riak-vclock",
    "if-none-match",
    "if-match",
];
const DELETE: [&str; 10] =
    ["rw", "r", "w", "pr", "pw", "n_val", "sloppy_quorum", "locality", "timeout", "x-riak-vclock"];

/// Errors common to all operations: invalid, unauthenticated, forbidden, too large, and unavailable.
const ALWAYS: [u16; 5] = [400, 401, 403, 413, 503];

pub fn document() -> Value {
    let mut paths = Map::new();
    for (path, summary) in [
        ("/", "List the resources"),
        ("/ping", "Check that the HTTP server responds"),
        ("/stats", "Get the node's statistics"),
        ("/metrics", "Get metrics in the Prometheus format"),
        ("/health/live", "Liveness probe: no event loop or request is stuck"),
        ("/health/ready", "Readiness probe: the node can serve requests"),
        ("/health/cluster", "Probe for rolling restarts: all primaries are healthy"),
        ("/openapi.json", "Get this OpenAPI document"),
    ] {
        paths.insert(path.into(), json!({ "get": operation(summary, &[], &[200]) }));
    }
    let buckets = json!({ "get": operation("List the buckets", &["buckets", "timeout"], &[200]) });
    for (types, of_path) in TYPES {
        let path = |rest: &str| format!("{types}/buckets{rest}");
        let in_bucket = [of_path, &["bucket"]].concat();
        let in_key = [&in_bucket[..], &["key"]].concat();
        paths.insert(path(""), with(of_path, buckets.clone()));
        paths.insert(path("/{bucket}/props"), with(&in_bucket, properties()));
        paths.insert(path("/{bucket}/keys"), with(&in_bucket, keys()));
        paths.insert(path("/{bucket}/keys/{key}"), with(&in_key, object()));
        let create = update("Update a counter, set or map under a generated key", "application/json", &[201]);
        paths.insert(path("/{bucket}/datatypes"), with(&in_bucket, json!({ "post": create })));
        paths.insert(
            path("/{bucket}/datatypes/{key}"),
            with(&in_key, data_type("a counter, set or map", "application/json")),
        );
        paths.insert(
            path("/{bucket}/counters/{key}"),
            with(&in_key, data_type("a counter as plain text", "text/plain")),
        );
    }
    let of_type = operation("Get a bucket type's properties", &[], &[200]);
    let mut set_type = properties()["put"].take();
    set_type["summary"] = "Set a bucket type's datatype".into();
    paths.insert("/types/{type}/props".into(), with(&["type"], json!({ "get": of_type, "put": set_type })));
    // The legacy paths.
    paths.insert("/riak".into(), buckets);
    let mut bucket = keys();
    bucket["put"] = properties()["put"].clone();
    paths.insert("/riak/{bucket}".into(), with(&["bucket"], bucket));
    paths.insert("/riak/{bucket}/{key}".into(), with(&["bucket", "key"], object()));
    paths.extend(console::openapi::paths());
    json!({
        "openapi": "3.0.3",
        "info": {
            "title": "KV",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Compatible with Riak KV's HTTP interface.",
        },
        "paths": paths,
        "components": { "parameters": parameters(), "securitySchemes": { "user": { "type": "http", "scheme": "basic" } } },
        // Authentication is optional on a node without TLS.
        "security": [{}, { "user": [] }],
    })
}

fn object() -> Value {
    let read = [200, 300, 304, 404, 412];
    let mut put = operation("Write a value", &WRITE, &[200, 204, 300, 408, 409, 412, 415, 507]);
    put["requestBody"] = body("*/*");
    json!({
        "get": operation("Read a value or its siblings", &READ, &read),
        "head": operation("Read a value's headers", &READ, &read),
        "put": put,
        "post": put,
        "delete": operation("Delete a key", &DELETE, &[204, 404, 409, 412]),
    })
}

fn data_type(what: &str, media_type: &str) -> Value {
    let read = ["r", "pr", "sloppy_quorum", "locality", "timeout", "notfound_ok", "basic_quorum", "include_context"];
    json!({
        "get": operation(&format!("Read {what}"), &read, &[200, 404, 409]),
        "post": update(&format!("Update {what}"), media_type, &[200, 204]),
    })
}

fn update(summary: &str, media_type: &str, statuses: &[u16]) -> Value {
    let parameters = ["r", "w", "pr", "pw", "dw", "sloppy_quorum", "locality", "timeout", "returnbody", "returnvalue"];
    let mut post = operation(summary, &parameters, &[statuses, &[408, 409, 507]].concat());
    post["requestBody"] = json!({ "required": true, "content": { media_type: { "schema": {} } } });
    post
}

fn keys() -> Value {
    let mut post = operation("Write a value under a generated key", &WRITE, &[201, 300, 408, 409, 412, 415, 507]);
    post["requestBody"] = body("*/*");
    json!({ "get": operation("List the keys", &["keys", "timeout"], &[200]), "post": post })
}

fn properties() -> Value {
    let mut put = operation("Set bucket properties", &[], &[204, 408, 409, 415]);
    put["requestBody"] = body("application/json");
    json!({
        "get": operation("Get bucket properties", &[], &[200]),
        "put": put,
        "delete": operation("Reset bucket properties to those of the default bucket", &[], &[204, 409]),
    })
}

pub fn body(kind: &str) -> Value {
    let schema = match kind {
        "application/json" => json!({
            "type": "object",
            "required": ["props"],
            "properties": { "props": { "type": "object" } },
        }),
        _ => json!({ "type": "string", "format": "binary" }),
    };
    json!({ "required": true, "content": { kind: { "schema": schema } } })
}

pub fn operation(summary: &str, parameters: &[&str], statuses: &[u16]) -> Value {
    let responses = statuses.iter().chain(&ALWAYS).map(|status| {
        let reason = actix_web::http::StatusCode::from_u16(*status).ok().and_then(|status| status.canonical_reason());
        (status.to_string(), json!({ "description": reason.unwrap_or_default() }))
    });
    json!({ "summary": summary, "parameters": refer(parameters), "responses": responses.collect::<Map<_, _>>() })
}

/// Adds path parameters to a path item.
fn with(parameters: &[&str], mut item: Value) -> Value {
    item["parameters"] = refer(parameters);
    item
}

fn refer(parameters: &[&str]) -> Value {
    parameters.iter().map(|name| json!({ "$ref": format!("#/components/parameters/{name}") })).collect()
}

fn parameters() -> Map<String, Value> {
    let text = || json!({ "type": "string", "minLength": 1 });
    let size =
        || json!({ "oneOf": [{ "type": "integer", "minimum": 0 }, { "enum": ["one", "quorum", "all", "default"] }] });
    let flag = || json!({ "enum": ["true", "false"] });
    let listing = || json!({ "enum": ["true", "stream"] });
    let query = [
        ("r", "Replicas that must answer a read", size()),
        ("w", "Replicas that must persist a write", size()),
        ("pr", "How many of r must be primary replicas", size()),
        ("pw", "How many of w must be primary replicas", size()),
        ("dw", "Lower bound on w; every write counted in w is already durable", size()),
        ("rw", "Default for both r and w of a delete", size()),
        ("node_confirms", "Lower bound on w; every replica is already on a different node", size()),
        ("n_val", "Use only this many of the key's primary replicas", json!({ "type": "integer", "minimum": 1 })),
        (
            "timeout",
            "Request timeout in milliseconds; 0 uses the node's default",
            json!({ "type": "integer", "minimum": 0, "maximum": u32::MAX }),
        ),
        (
            "locality",
            "Which replicas count towards R and W; not with n_val",
            json!({ "type": "string", "enum": ["zone", "cluster", "default"] }),
        ),
        ("sloppy_quorum", "Whether fallback nodes may replace primaries that are down", flag()),
        ("notfound_ok", "Whether a replica's not-found answer counts towards r", flag()),
        ("basic_quorum", "With notfound_ok=false: whether a majority of not-found answers ends the read", flag()),
        ("returnbody", "Return the key's value or siblings after the write", flag()),
        ("returnvalue", "Return the value of a plain-text counter after the update", flag()),
        ("include_context", "Whether a set or map is returned with its causal context", flag()),
        ("vtag", "Tag of the sibling to return", text()),
        ("keys", "true returns one JSON object; stream returns one per page", listing()),
        ("buckets", "true returns one JSON object; stream returns one per page", listing()),
    ];
    let path = [("type", "Bucket type"), ("bucket", "Bucket name"), ("key", "Key")];
    let header = [
        ("x-riak-vclock", "Causal context from a read; the write replaces exactly the values that were read"),
        ("if-none-match", "Entity tags, or *"),
        ("if-match", "Entity tags, or *"),
    ];
    let describe = |name: &str, place: &str, description: &str, schema: Value| {
        let parameter = json!({ "name": name, "in": place, "required": place == "path", "description": description, "schema": schema });
        (name.to_string(), parameter)
    };
    let query = query.map(|(name, description, schema)| describe(name, "query", description, schema));
    let path = path.map(|(name, description)| describe(name, "path", description, text()));
    let header = header.map(|(name, description)| describe(name, "header", description, text()));
    query.into_iter().chain(path).chain(header).chain(console::openapi::parameters()).collect()
}

#[cfg(test)]
mod tests {
    use super::super::routes::methods;
    use super::super::target::Target;
    use super::*;

    #[test]
    fn documented_methods_match_the_routes() {
        let document = document();
        let mut seen = 0;
        for (path, item) in document["paths"].as_object().unwrap() {
            let Some((_, target)) = Target::parse(&path.replace(['{', '}'], "")) else { continue };
            seen += 1;
            for method in methods(&target).iter().filter(|method| **method != "HEAD") {
                assert!(item.get(method.to_lowercase()).is_some(), "{method} {path}");
            }
            let described = item.as_object().unwrap().keys().filter(|key| *key != "parameters");
            assert!(described.map(|method| method.to_uppercase()).all(|method| methods(&target).contains(&&*method)));
        }
        assert_eq!(seen, 18);
    }

    #[test]
    fn every_reference_resolves() {
        let document = document();
        let text = document.to_string();
        for reference in text.split("\"#").skip(1).filter_map(|rest| rest.split('"').next()) {
            assert!(document.pointer(reference).is_some(), "{reference}");
        }
    }
}
