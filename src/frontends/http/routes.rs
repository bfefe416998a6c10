//! Maps paths and methods to handlers.

use actix_web::http::header::{ALLOW, CONTENT_TYPE, HeaderMap};
use actix_web::http::{Method, StatusCode};
use actix_web::middleware::from_fn;
use actix_web::web::{self, ServiceConfig};
use actix_web::{HttpRequest, HttpResponse};
use kv_core::key::Key;
use kv_node::runtime::env::now;
use serde_json::{Map, json};

use super::backend::Backend;
use super::error::{HttpError, HttpResult};
use super::listing::{self, Style};
use super::metrics::metrics;
use super::name_source::{BucketNames, Keys};
use super::object::{ObjectRequest, no_content};
use super::parameters::Parameters;
use super::resources::resources;
use super::stats::stats;
use super::target::{Form, Target};
use super::{auth, console, health, host, openapi, properties};
use crate::auth::Authenticated;

/// Registers the fixed paths. All others are parsed as a [`Target`].
pub fn routes(config: &mut ServiceConfig) {
    let api = web::scope("")
        .wrap(from_fn(host::guard))
        .service(web::resource("/").get(resources).head(resources))
        .service(web::resource("/stats").get(stats).head(stats))
        .service(web::resource("/metrics").get(metrics).head(metrics))
        .service(web::resource("/openapi.json").get(openapi).head(openapi))
        .default_service(web::to(serve_target));
    // Probes reveal no data, and a load balancer may send them with any host.
    config
        .service(web::resource("/ping").get(ping).head(ping))
        .service(web::resource("/health/live").get(health::live).head(health::live))
        .service(web::resource("/health/ready").get(health::ready).head(health::ready))
        .service(web::resource("/health/cluster").get(health::cluster).head(health::cluster))
        .configure(console::routes)
        .service(api);
}

/// Succeeds even while the node is starting.
async fn ping() -> HttpResponse {
    HttpResponse::Ok().content_type("text/html").body("OK")
}

async fn openapi(backend: web::Data<Backend>, request: HttpRequest) -> HttpResult {
    auth::authenticate_if_required(&request, &backend).await?;
    Ok(HttpResponse::Ok().json(openapi::document()))
}

pub fn methods(target: &Target) -> &'static [&'static str] {
    match target {
        Target::Buckets(_) => &["GET", "HEAD"],
        Target::Type(_) => &["GET", "HEAD", "PUT"],
        Target::DataTypes(_) => &["POST"],
        Target::Keys(_) | Target::DataType(_) | Target::Counter(_) => &["GET", "HEAD", "POST"],
        Target::Properties(_) => &["GET", "HEAD", "PUT", "DELETE"],
        Target::Bucket(_) => &["GET", "HEAD", "PUT", "POST"],
        Target::Object(_) => &["GET", "HEAD", "PUT", "POST", "DELETE"],
    }
}

async fn serve_target(
    backend: web::Data<Backend>,
    Authenticated(caller): Authenticated,
    request: HttpRequest,
    body: web::Payload,
) -> HttpResult {
    let path = request.uri().path();
    let (form, target) = Target::parse(path).ok_or_else(|| unknown_path(path))?;
    let (method, allowed) = (request.method(), methods(&target));
    if !allowed.contains(&method.as_str()) {
        let reason = format!("{method} is not allowed on this resource");
        return Err(HttpError::new(StatusCode::METHOD_NOT_ALLOWED, reason).header(ALLOW, allowed.join(", ")));
    }
    let headers = request.headers();
    let parameters = Parameters::parse(request.query_string())?;
    let until = parameters.timeout().map(|timeout| now() + timeout);
    let object = |bucket: &[u8]| ObjectRequest::new(&backend, &caller, headers, form, parameters.clone(), bucket);
    match (target, method) {
        (Target::Object(key), &Method::PUT | &Method::POST) => object(&key.bucket)?.put(key, body).await,
        (Target::Object(key), &Method::DELETE) => object(&key.bucket)?.delete(key).await,
        (Target::Object(key), _) => object(&key.bucket)?.get(key).await,
        (Target::DataType(Key { bucket, name }), &Method::POST) => {
            object(&bucket)?.update_data_type(bucket, Some(name), body).await
        }
        (Target::DataType(key), _) => object(&key.bucket)?.get_data_type(key).await,
        (Target::DataTypes(bucket), _) => object(&bucket)?.update_data_type(bucket, None, body).await,
        (Target::Counter(key), &Method::POST) => object(&key.bucket)?.update_counter(key, body).await,
        (Target::Counter(key), _) => object(&key.bucket)?.get_counter(key).await,
        (Target::Keys(bucket) | Target::Bucket(bucket), &Method::POST) => object(&bucket)?.create(bucket, body).await,
        (Target::Properties(bucket) | Target::Bucket(bucket), &Method::PUT) => {
            check_json(headers)?;
            properties::change(&backend, &caller, &bucket, Some(&backend.read_body(headers, body).await?)).await?;
            Ok(no_content().finish())
        }
        (Target::Properties(bucket), &Method::DELETE) => {
            properties::change(&backend, &caller, &bucket, None).await?;
            Ok(no_content().finish())
        }
        (Target::Properties(bucket), _) => {
            Ok(HttpResponse::Ok().json(json!({ "props": properties::get(&backend, &caller, &bucket).await? })))
        }
        (Target::Type(name), &Method::PUT) => {
            check_json(headers)?;
            properties::change_type(&backend, &caller, &name, &backend.read_body(headers, body).await?).await?;
            Ok(no_content().finish())
        }
        (Target::Type(name), _) => {
            Ok(HttpResponse::Ok().json(json!({ "props": properties::get_type(&backend, &caller, &name).await? })))
        }
        (Target::Keys(bucket) | Target::Bucket(bucket), _) => {
            let mut extra = Map::new();
            // The legacy path of a bucket also returns its properties.
            if form == Form::Old && parameters.props.as_deref() != Some("false") {
                extra.insert("props".into(), properties::get(&backend, &caller, &bucket).await?);
            }
            match Style::of(parameters.keys.as_deref()) {
                Some(style) => {
                    listing::send(style, extra, "keys", Keys::new(backend.clone(), caller, bucket, until)).await
                }
                None => Ok(HttpResponse::Ok().json(extra)),
            }
        }
        (Target::Buckets(kind), _) => match Style::of(parameters.buckets.as_deref()) {
            Some(style) => {
                let names = BucketNames::new(backend.clone(), caller, Some(kind), until);
                listing::send(style, Map::new(), "buckets", names).await
            }
            None => Ok(HttpResponse::Ok().json(json!({ "buckets": [] }))),
        },
    }
}

/// An unknown path under a bucket prefix gets 400, because clients would read 404 as a missing key.
fn unknown_path(path: &str) -> HttpError {
    if !["/buckets/", "/types/", "/riak/"].iter().any(|root| path.starts_with(root)) {
        return HttpError::not_found();
    }
    HttpError::bad_request(
        "unknown path; see /openapi.json. Encode / as %2F in bucket and type names, and % as %25 everywhere",
    )
}

fn check_json(headers: &HeaderMap) -> HttpResult<()> {
    let kind = headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    match kind.split(';').next().map(str::trim) {
        Some(kind) if kind.eq_ignore_ascii_case("application/json") => Ok(()),
        _ => Err(HttpError::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "bucket properties require Content-Type: application/json",
        )),
    }
}
