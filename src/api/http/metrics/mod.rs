//! What the node counts, measures and sees, for Prometheus.
//!
//! Nothing is counted twice for it: a look gathers what the node keeps for `kv-cli` as well ([`Figures`]), and a registry made for that look
//! writes it: in Prometheus's text format, or in OpenMetrics for who asks for that. Names follow Prometheus's conventions: `kv_`, base units, `_total` for what only rises.
//! `docs/metrics.md` lists all of them, and `config/grafana.json` is a dashboard; tests hold both to what is served.

mod figures;
mod gauges;

use actix_web::http::header::HeaderMap;
use actix_web::{HttpRequest, HttpResponse, web};
use prometheus_client::encoding::{prometheus_text, text};
use prometheus_client::registry::Registry;

use self::figures::Figures;
pub use self::gauges::resident_bytes;
use super::desk::Desk;
use super::found::{accepted, quality};
use super::refusal::Refusal;
use crate::node::access::Caller;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// What every reader understands.
const PLAIN: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Answers with all figures.
pub async fn metrics(desk: web::Data<Desk>, caller: Caller, request: HttpRequest) -> Result<HttpResponse, Refusal> {
    let figures = Figures::gather(&desk, &caller).await?;
    let mut registry = Registry::default();
    registry.register_collector(Box::new(figures));
    let mut written = String::new();
    let (encoded, kind) = match asks_for_open_metrics(request.headers()) {
        true => (text::encode(&mut written, &registry), OPEN_METRICS),
        false => (prometheus_text::encode(&mut written, &registry), PLAIN),
    };
    encoded.expect("a string takes whatever is written");
    Ok(HttpResponse::Ok().content_type(kind).body(written))
}

/// Whether OpenMetrics is named, and liked no less than plain text. Who takes anything may know none of it.
fn asks_for_open_metrics(headers: &HeaderMap) -> bool {
    let mut accepted = accepted(headers);
    let plain = quality(&accepted, "text", "plain");
    accepted.retain(|range| !range.contains('*'));
    let liked = quality(&accepted, "application", "openmetrics-text");
    liked > 0 && liked >= plain
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix_web::http::header::{ACCEPT, HeaderValue};

    #[test]
    fn who_gets_open_metrics() {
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
