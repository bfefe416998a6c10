//! `GET /`: the resource index, which Riak clients use for discovery.

use actix_web::http::header::{ACCEPT, LINK};
use actix_web::{HttpRequest, HttpResponse, web};
use serde_json::{Map, Value};

use super::auth;
use super::backend::Backend;
use super::error::HttpResult;

/// Riak's name and the path prefix of each resource.
const RESOURCES: [(&str, &str); 9] = [
    ("riak_kv_wm_bucket_type", "/types"),
    ("riak_kv_wm_buckets", "/buckets"),
    ("riak_kv_wm_counter", "/buckets"),
    ("riak_kv_wm_crdt", "/types"),
    ("riak_kv_wm_keylist", "/buckets"),
    ("riak_kv_wm_object", "/buckets"),
    ("riak_kv_wm_ping", "/ping"),
    ("riak_kv_wm_props", "/buckets"),
    ("riak_kv_wm_stats", "/stats"),
];

/// Returns JSON, or HTML for a browser.
pub async fn resources(backend: web::Data<Backend>, request: HttpRequest) -> HttpResult {
    auth::authenticate_if_required(&request, &backend).await?;
    let links: Vec<String> = RESOURCES.iter().map(|(name, path)| format!("<{path}>; rel=\"{name}\"")).collect();
    let mut response = HttpResponse::Ok();
    response.insert_header((LINK, links.join(", ")));
    let accepts = request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    if accepts.contains("text/html") {
        let others = [
            ("console", "/ui/"),
            ("openapi.json", "/openapi.json"),
            ("metrics", "/metrics"),
            ("health", "/health/ready"),
        ];
        let items =
            RESOURCES.iter().chain(&others).map(|(name, path)| format!("<li><a href=\"{path}\">{name}</a></li>\n"));
        let items: String = items.collect();
        return Ok(response.content_type("text/html").body(format!("<html><body><ul>\n{items}</ul></body></html>\n")));
    }
    let resources = RESOURCES.iter().map(|(name, path)| (name.to_string(), Value::from(*path)));
    Ok(response.json(Value::Object(resources.collect::<Map<_, _>>())))
}
