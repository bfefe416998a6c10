//! The page and its files.

use actix_web::http::header::CONTENT_SECURITY_POLICY;
use actix_web::{HttpRequest, HttpResponse, web};

use crate::auth::authenticate_if_required;
use crate::backend::Backend;
use crate::error::{HttpError, HttpResult};

macro_rules! embed {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("assets/", $name)))),*]
    };
}

const PAGE: &str = include_str!("assets/index.html");
const FILES: &[(&str, &str)] = embed![
    "activity.js",
    "api.js",
    "buckets.js",
    "chart.js",
    "cluster.js",
    "databases.js",
    "dom.js",
    "editor.js",
    "elements.js",
    "format.js",
    "groups.js",
    "history.js",
    "icon.svg",
    "json.js",
    "key.js",
    "keys.js",
    "locate.js",
    "main.js",
    "names.js",
    "node.js",
    "overview.js",
    "partitions.js",
    "rebalance.js",
    "ring-canvas.js",
    "ring.js",
    "search.js",
    "style.css",
    "value.js",
    "workload.js",
];

/// Scripts and styles need a nonce, because `'self'` would also allow every stored value.
pub async fn page(backend: web::Data<Backend>, request: HttpRequest) -> HttpResult {
    authenticate_if_required(&request, &backend).await?;
    let nonce = format!("{:032x}", rand::random::<u128>());
    let policy = format!(
        "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; img-src 'self'; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'"
    );
    let mut response = HttpResponse::Ok();
    response.insert_header((CONTENT_SECURITY_POLICY, policy)).content_type("text/html; charset=utf-8");
    Ok(response.body(PAGE.replace("{nonce}", &nonce)))
}

pub async fn file(backend: web::Data<Backend>, request: HttpRequest, name: web::Path<String>) -> HttpResult {
    authenticate_if_required(&request, &backend).await?;
    let (name, text) = FILES.iter().find(|(known, _)| *known == name.as_str()).ok_or_else(HttpError::not_found)?;
    let content_type = match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        _ => "image/svg+xml",
    };
    Ok(HttpResponse::Ok().content_type(content_type).body(*text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_console_stays_under_200_kib_even_uncompressed() {
        let bytes = PAGE.len() + FILES.iter().map(|(_, text)| text.len()).sum::<usize>();
        assert!(bytes < 200 << 10, "{bytes} bytes");
    }
}
