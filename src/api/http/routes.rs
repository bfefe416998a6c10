//! Which resource is served by whom.

use actix_web::http::header::{ALLOW, CONTENT_TYPE, HeaderMap};
use actix_web::http::{Method, StatusCode};
use actix_web::web::{self, ServiceConfig};
use actix_web::{HttpRequest, HttpResponse};
use serde_json::{Map, json};

use super::desk::Desk;
use super::listing::{self, Style};
use super::metrics::metrics;
use super::names::{BucketNames, Keys};
use super::object::{ObjectRequest, done};
use super::parameters::Parameters;
use super::refusal::Refusal;
use super::resources::resources;
use super::stats::stats;
use super::target::Target;
use super::{health, openapi, proof, properties};
use crate::core::key::DEFAULT_BUCKET;
use crate::node::access::Caller;
use crate::node::env::now;

/// All resources: those with a path of their own, and then whatever names a bucket or a key.
pub fn routes(config: &mut ServiceConfig) {
    config
        .service(web::resource("/").get(resources).head(resources))
        .service(web::resource("/ping").get(ping).head(ping))
        .service(web::resource("/stats").get(stats).head(stats))
        .service(web::resource("/metrics").get(metrics).head(metrics))
        .service(web::resource("/health/live").get(health::live).head(health::live))
        .service(web::resource("/health/ready").get(health::ready).head(health::ready))
        .service(web::resource("/openapi.json").get(openapi).head(openapi))
        .default_service(web::to(named));
}

/// Whether anybody is there; the node may still be starting.
async fn ping() -> HttpResponse {
    HttpResponse::Ok().content_type("text/html").body("OK")
}

async fn openapi(desk: web::Data<Desk>, request: HttpRequest) -> Result<HttpResponse, Refusal> {
    proof::user_if_locked(&request, &desk)?;
    Ok(HttpResponse::Ok().json(openapi::document()))
}

/// Methods that a named resource takes.
pub fn methods(target: &Target) -> &'static [&'static str] {
    match target {
        Target::Buckets(_) | Target::Type => &["GET", "HEAD"],
        Target::Keys(_) => &["GET", "HEAD", "POST"],
        Target::Properties(_) => &["GET", "HEAD", "PUT", "DELETE"],
        Target::Bucket(_) => &["GET", "HEAD", "PUT", "POST"],
        Target::Object(_) => &["GET", "HEAD", "PUT", "POST", "DELETE"],
    }
}

/// Serves a bucket, or something in one.
async fn named(
    desk: web::Data<Desk>,
    caller: Caller,
    request: HttpRequest,
    body: web::Payload,
) -> Result<HttpResponse, Refusal> {
    let path = request.uri().path();
    let (form, target) = Target::parse(path).ok_or_else(|| nowhere(path))?;
    let (method, allowed) = (request.method(), methods(&target));
    if !allowed.contains(&method.as_str()) {
        let reason = format!("{method} makes no sense here");
        return Err(Refusal::new(StatusCode::METHOD_NOT_ALLOWED, reason).header(ALLOW, allowed.join(", ")));
    }
    let headers = request.headers();
    let parameters = Parameters::parse(request.query_string())?;
    let until = parameters.timeout().map(|timeout| now() + timeout);
    let object = |bucket: &[u8]| ObjectRequest::new(&desk, &caller, headers, form, parameters.clone(), bucket);
    match (target, method) {
        (Target::Object(key), &Method::PUT | &Method::POST) => object(&key.bucket)?.put(key, body).await,
        (Target::Object(key), &Method::DELETE) => object(&key.bucket)?.delete(key).await,
        (Target::Object(key), _) => object(&key.bucket)?.get(key).await,
        (Target::Keys(bucket) | Target::Bucket(bucket), &Method::POST) => object(&bucket)?.create(bucket, body).await,
        (Target::Properties(bucket) | Target::Bucket(bucket), &Method::PUT) => {
            check_json(headers)?;
            properties::change(&desk, &caller, &bucket, Some(&desk.read(headers, body).await?)).await?;
            Ok(done().finish())
        }
        (Target::Properties(bucket), &Method::DELETE) => {
            properties::change(&desk, &caller, &bucket, None).await?;
            Ok(done().finish())
        }
        (Target::Properties(bucket), _) => {
            Ok(HttpResponse::Ok().json(json!({ "props": properties::get(&desk, &caller, &bucket).await? })))
        }
        (Target::Type, _) => Ok(HttpResponse::Ok()
            .json(json!({ "props": properties::get(&desk, &caller, DEFAULT_BUCKET.as_bytes()).await? }))),
        (Target::Keys(bucket), _) => match Style::of(parameters.keys.as_deref()) {
            Some(style) => {
                listing::send(style, Map::new(), "keys", Keys::new(desk.clone(), caller, bucket, until)).await
            }
            None => Ok(HttpResponse::Ok().json(Map::new())),
        },
        (Target::Bucket(bucket), _) => {
            let mut besides = Map::new();
            if parameters.props.as_deref() != Some("false") {
                besides.insert("props".into(), properties::get(&desk, &caller, &bucket).await?);
            }
            match Style::of(parameters.keys.as_deref()) {
                Some(style) => {
                    listing::send(style, besides, "keys", Keys::new(desk.clone(), caller, bucket, until)).await
                }
                None => Ok(HttpResponse::Ok().json(besides)),
            }
        }
        (Target::Buckets(kind), _) => match Style::of(parameters.buckets.as_deref()) {
            Some(style) => {
                listing::send(style, Map::new(), "buckets", BucketNames::new(desk.clone(), caller, kind, until)).await
            }
            None => Ok(HttpResponse::Ok().json(json!({ "buckets": [] }))),
        },
    }
}

/// Nothing has this path. Below those of buckets that must not pass for a key that is not there.
fn nowhere(path: &str) -> Refusal {
    if !["/buckets/", "/types/", "/riak/"].iter().any(|root| path.starts_with(root)) {
        return Refusal::not_found();
    }
    Refusal::bad(
        "nothing has this path: /openapi.json lists what there is. In the name of a bucket or a type write / as %2F, and % as %25 everywhere",
    )
}

fn check_json(headers: &HeaderMap) -> Result<(), Refusal> {
    let kind = headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    match kind.split(';').next().map(str::trim) {
        Some(kind) if kind.eq_ignore_ascii_case("application/json") => Ok(()),
        _ => Err(Refusal::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "give properties as Content-Type: application/json")),
    }
}
