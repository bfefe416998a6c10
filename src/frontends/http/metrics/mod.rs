//! `GET /metrics`, in the Prometheus text format or in OpenMetrics.
//!
//! Each scrape takes a `Snapshot` of the statistics that `kv-cli` also shows, and `collector` encodes it. Names follow
//! Prometheus conventions: a `kv_` prefix, base units and `_total` for counters. Tests check
//! `docs/reference/metrics.md` and the dashboard in `config/grafana.json` against the output.

mod backups;
mod collector;
mod encode;
mod gauges;
mod snapshot;

use actix_web::http::header::{HeaderMap, Quality};
use actix_web::{HttpRequest, HttpResponse, web};
use prometheus_client::encoding::{prometheus_text, text};
use prometheus_client::registry::Registry;

use self::snapshot::Snapshot;
use super::accept::{plain_text_quality, quality};
use super::backend::Backend;
use super::error::HttpResult;
use crate::auth::Authenticated;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PLAIN: &str = "text/plain; version=0.0.4; charset=utf-8";

pub async fn metrics(
    backend: web::Data<Backend>,
    Authenticated(caller): Authenticated,
    request: HttpRequest,
) -> HttpResult {
    let snapshot = Snapshot::gather(&backend, &caller).await?;
    let mut registry = Registry::default();
    registry.register_collector(Box::new(snapshot));
    let mut written = String::new();
    let (encoded, kind) = match asks_for_open_metrics(request.headers()) {
        true => (text::encode(&mut written, &registry), OPEN_METRICS),
        false => (prometheus_text::encode(&mut written, &registry), PLAIN),
    };
    encoded.expect("writing to a String cannot fail");
    Ok(HttpResponse::Ok().content_type(kind).body(written))
}

/// OpenMetrics must be named explicitly, because a client that accepts `*/*` may not understand it.
fn asks_for_open_metrics(headers: &HeaderMap) -> bool {
    let open = quality(headers, &["application/openmetrics-text"]);
    open > Quality::ZERO && open >= plain_text_quality(headers)
}

#[cfg(test)]
mod tests {
    use actix_web::http::header::{ACCEPT, HeaderValue};

    use super::*;

    #[test]
    fn open_metrics_is_negotiated() {
        const PROMETHEUS: &str = "application/openmetrics-text;version=1.0.0;q=0.5,application/openmetrics-text;\
                                  version=0.0.1;q=0.4,text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        for (accept, open) in [
            (PROMETHEUS, true),
            ("application/openmetrics-text", true),
            ("*/*", false),
            ("text/plain", false),
            ("text/html, */*;q=0.8", false),
            ("text/plain, application/openmetrics-text;q=0.5", false),
            ("application/openmetrics-text;q=0", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(ACCEPT, HeaderValue::from_static(accept));
            assert_eq!(asks_for_open_metrics(&headers), open, "{accept}");
        }
        assert!(!asks_for_open_metrics(&HeaderMap::new()));
    }
}
