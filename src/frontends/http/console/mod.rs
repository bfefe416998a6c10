//! The web console: a static page under `/ui/`, and the JSON that it reads under `/ui/api/`.
//!
//! The page is plain JavaScript modules in `assets/`, embedded as they are. `tests/console` lints and tests them.
//!
//! Every change names what the page showed, and is applied atomically only if that still holds: a whole key by its
//! causal context (`values`), and an element by a digest (`elements`).

mod assets;
mod cluster;
mod elements;
mod guard;
mod history;
mod keyspace;
mod listing;
pub(super) mod openapi;
mod query;
mod search;
mod values;
mod workload;

use actix_web::HttpResponse;
use actix_web::http::header::LOCATION;
use actix_web::middleware::from_fn;
use actix_web::web::{self, ServiceConfig};
pub use history::History;

use crate::host;

pub fn routes(config: &mut ServiceConfig) {
    let api = web::scope("/api")
        .wrap(from_fn(guard::refuse_other_origins))
        .service(web::resource("/session").get(cluster::session))
        .service(web::resource("/cluster").get(cluster::cluster))
        .service(web::resource("/nodes").get(cluster::nodes))
        .service(web::resource("/history").get(history::frames))
        .service(web::resource("/zones").get(cluster::zones))
        .service(web::resource("/workload").get(workload::report))
        .service(web::resource("/keyspace").get(keyspace::buckets))
        .service(web::resource("/indexes").get(search::indexes))
        .service(web::resource("/search").get(search::run))
        .service(web::resource("/ring").get(cluster::ring))
        .service(web::resource("/locate").get(cluster::locate))
        .service(web::resource("/buckets").get(listing::buckets))
        .service(web::resource("/keys").get(listing::keys))
        .service(web::resource("/key").get(values::describe).put(values::write).delete(values::delete))
        .service(web::resource("/elements").get(elements::page).post(elements::change))
        .service(web::resource("/resolve").post(values::resolve))
        .service(web::resource("/download").get(values::download));
    // The guard may ask for a password, so it must run inside `add_headers`, and not for the redirect.
    let guarded = web::scope("")
        .wrap(from_fn(host::guard))
        .service(web::resource("/").get(assets::page))
        .service(api)
        .service(web::resource("/{name}").get(assets::file));
    config.service(
        web::scope("/ui").wrap(from_fn(guard::add_headers)).service(web::resource("").get(redirect)).service(guarded),
    );
}

/// A browser volunteers a password for every path in the directory where it was asked for, which for `/ui` would be the
/// whole API. So this does not authenticate.
async fn redirect() -> HttpResponse {
    HttpResponse::Found().insert_header((LOCATION, "ui/")).finish()
}
