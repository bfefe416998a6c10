//! The interface, described for programs (OpenAPI 3.0).

use serde_json::{Map, Value, json};

/// What stands before `/buckets`, and its parameters.
const TYPES: [(&str, &[&str]); 2] = [("", &[]), ("/types/{type}", &["type"])];

/// Quorums and times of a read, of a write and of a delete.
const READ: [&str; 9] =
    ["r", "pr", "n_val", "sloppy_quorum", "timeout", "notfound_ok", "basic_quorum", "vtag", "if-none-match"];
const WRITE: [&str; 11] = [
    "w",
    "pw",
    "dw",
    "node_confirms",
    "n_val",
    "sloppy_quorum",
    "timeout",
    "returnbody",
    "x-riak-vclock",
    "if-none-match",
    "if-match",
];
const DELETE: [&str; 9] = ["rw", "r", "w", "pr", "pw", "n_val", "sloppy_quorum", "timeout", "x-riak-vclock"];

/// What every request for a bucket or a key may be answered: it makes no sense, comes from no user, one without the grant or a page of a stranger, has a name that is too long, or
/// finds too few nodes.
const ALWAYS: [u16; 5] = [400, 401, 403, 413, 503];

/// The document.
pub fn document() -> Value {
    let mut paths = Map::new();
    paths.insert("/".into(), json!({ "get": operation("List the resources", &[], &[200]) }));
    paths.insert("/ping".into(), json!({ "get": operation("Whether the node is there", &[], &[200]) }));
    paths.insert("/stats".into(), json!({ "get": operation("What the node has counted", &[], &[200]) }));
    paths.insert("/metrics".into(), json!({ "get": operation("All figures, for Prometheus", &[], &[200]) }));
    paths.insert("/health/live".into(), json!({ "get": operation("Whether all event loops run", &[], &[200]) }));
    paths.insert("/health/ready".into(), json!({ "get": operation("Whether to send it requests", &[], &[200]) }));
    paths.insert("/openapi.json".into(), json!({ "get": operation("This document", &[], &[200]) }));
    for (types, of_path) in TYPES {
        let path = |rest: &str| format!("{types}/buckets{rest}");
        let in_bucket = [of_path, &["bucket"]].concat();
        let in_key = [&in_bucket[..], &["key"]].concat();
        paths.insert(
            path(""),
            with(of_path, json!({ "get": operation("List the buckets", &["buckets", "timeout"], &[200]) })),
        );
        paths.insert(path("/{bucket}/props"), with(&in_bucket, properties()));
        paths.insert(path("/{bucket}/keys"), with(&in_bucket, keys()));
        paths.insert(path("/{bucket}/keys/{key}"), with(&in_key, object()));
    }
    let of_type = operation("What buckets of a type have by default", &[], &[200]);
    paths.insert("/types/{type}/props".into(), with(&["type"], json!({ "get": of_type })));
    // The same in the old form.
    paths.insert("/riak".into(), json!({ "get": operation("List the buckets", &["buckets", "timeout"], &[200]) }));
    let mut bucket = keys();
    bucket["put"] = properties()["put"].clone();
    paths.insert("/riak/{bucket}".into(), with(&["bucket"], bucket));
    paths.insert("/riak/{bucket}/{key}".into(), with(&["bucket", "key"], object()));
    json!({
        "openapi": "3.0.3",
        "info": {
            "title": "KV",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Compatible with Riak KV's HTTP interface.",
        },
        "paths": paths,
        "components": { "parameters": parameters(), "securitySchemes": { "user": { "type": "http", "scheme": "basic" } } },
        // An open node asks for none.
        "security": [{}, { "user": [] }],
    })
}

fn object() -> Value {
    let read = [200, 300, 304, 404, 412];
    let mut put = operation("Write a value", &WRITE, &[200, 204, 300, 408, 409, 412, 415]);
    put["requestBody"] = body("*/*");
    json!({
        "get": operation("What a key holds", &READ, &read),
        "head": operation("The headers of what a key holds", &READ, &read),
        "put": put,
        "post": put,
        "delete": operation("Delete what a key holds", &DELETE, &[204, 404, 409, 412]),
    })
}

fn keys() -> Value {
    let mut post = operation("Write a value under a new key", &WRITE, &[201, 300, 408, 409, 412, 415]);
    post["requestBody"] = body("*/*");
    json!({ "get": operation("List the keys", &["keys", "timeout"], &[200]), "post": post })
}

fn properties() -> Value {
    let mut put = operation("Change properties", &[], &[204, 408, 409, 415]);
    put["requestBody"] = body("application/json");
    json!({
        "get": operation("The properties of a bucket", &[], &[200]),
        "put": put,
        "delete": operation("Give a bucket the properties of the default one", &[], &[204, 409]),
    })
}

fn body(kind: &str) -> Value {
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

fn operation(summary: &str, parameters: &[&str], statuses: &[u16]) -> Value {
    let responses = statuses.iter().chain(&ALWAYS).map(|status| {
        let reason = actix_web::http::StatusCode::from_u16(*status).ok().and_then(|status| status.canonical_reason());
        (status.to_string(), json!({ "description": reason.unwrap_or_default() }))
    });
    json!({ "summary": summary, "parameters": refer(parameters), "responses": responses.collect::<Map<_, _>>() })
}

/// A path with its parameters.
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
        ("w", "Replicas that must hold a write", size()),
        ("pr", "How many of r must be owners", size()),
        ("pw", "How many of w must be owners", size()),
        ("dw", "Raises w: what is written is durable", size()),
        ("rw", "r and w of a delete", size()),
        ("node_confirms", "Raises w: each replica is on a node of its own", size()),
        ("n_val", "Ask only the first so many owners", json!({ "type": "integer", "minimum": 1 })),
        ("timeout", "Milliseconds", json!({ "type": "integer", "minimum": 0, "maximum": u32::MAX })),
        ("sloppy_quorum", "Whether fallbacks stand in for owners that are down", flag()),
        ("notfound_ok", "Whether a replica that does not know the key has answered", flag()),
        ("basic_quorum", "Where it has not: whether a majority of such answers ends the read", flag()),
        ("returnbody", "Answer with what the key holds then", flag()),
        ("vtag", "Which sibling", text()),
        ("keys", "One object, or one for each page", listing()),
        ("buckets", "One object, or one for each page", listing()),
    ];
    let path = [("type", "The type of a bucket"), ("bucket", "The bucket"), ("key", "The key")];
    let header = [
        ("x-riak-vclock", "What was read: the write covers exactly that"),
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
    query.into_iter().chain(path).chain(header).collect()
}

#[cfg(test)]
mod tests {
    use super::super::routes::methods;
    use super::super::target::Target;
    use super::*;

    /// What is described is served, and the other way round.
    #[test]
    fn it_is_true_to_what_is_served() {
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
        assert_eq!(seen, 12);
    }

    #[test]
    fn every_reference_leads_somewhere() {
        let document = document();
        let text = document.to_string();
        for reference in text.split("\"#").skip(1).filter_map(|rest| rest.split('"').next()) {
            assert!(document.pointer(reference).is_some(), "{reference}");
        }
    }
}
