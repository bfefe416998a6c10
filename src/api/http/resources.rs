//! The list of resources, by which Riak's clients find their way, and people who open the port in a browser.

use actix_web::http::header::{ACCEPT, LINK};
use actix_web::{HttpRequest, HttpResponse, web};
use serde_json::{Map, Value};

use super::desk::Desk;
use super::proof;
use super::refusal::Refusal;

/// What Riak calls the resources that are here, and where each begins.
const RESOURCES: [(&str, &str); 7] = [
    ("riak_kv_wm_bucket_type", "/types"),
    ("riak_kv_wm_buckets", "/buckets"),
    ("riak_kv_wm_keylist", "/buckets"),
    ("riak_kv_wm_object", "/buckets"),
    ("riak_kv_wm_ping", "/ping"),
    ("riak_kv_wm_props", "/buckets"),
    ("riak_kv_wm_stats", "/stats"),
];

/// Answers in JSON, or for a browser in HTML.
pub async fn resources(desk: web::Data<Desk>, request: HttpRequest) -> Result<HttpResponse, Refusal> {
    proof::user_if_locked(&request, &desk)?;
    let links: Vec<String> = RESOURCES.iter().map(|(name, path)| format!("<{path}>; rel=\"{name}\"")).collect();
    let mut response = HttpResponse::Ok();
    response.insert_header((LINK, links.join(", ")));
    let accepts = request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    if accepts.contains("text/html") {
        let others = [("openapi.json", "/openapi.json"), ("metrics", "/metrics"), ("health", "/health/ready")];
        let items =
            RESOURCES.iter().chain(&others).map(|(name, path)| format!("<li><a href=\"{path}\">{name}</a></li>\n"));
        let items: String = items.collect();
        return Ok(response.content_type("text/html").body(format!("<html><body><ul>\n{items}</ul></body></html>\n")));
    }
    let resources = RESOURCES.iter().map(|(name, path)| (name.to_string(), Value::from(*path)));
    Ok(response.json(Value::Object(resources.collect::<Map<_, _>>())))
}
