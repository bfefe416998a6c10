//! Keeps other sites, and stored values, from acting with a console user's credentials.

use actix_web::body::MessageBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderMap, HeaderValue};
use actix_web::middleware::Next;
use actix_web::{Error, ResponseError};

use crate::cors::is_same_origin;
use crate::error::HttpError;

/// For everything but the page.
const POLICY: &str = "default-src 'none'; frame-ancestors 'none'";
/// A browser answers a challenge with the password that it has for the realm. With a realm of its own, the console's
/// password is never sent to the rest of the API, which `http.cors_origins` may open to other sites.
const CHALLENGE: &str = "Basic realm=\"KV console\"";

/// Middleware that applies even to the origins in `http.cors_origins`.
pub async fn refuse_other_origins(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<impl MessageBody>, Error> {
    if is_cross_origin(request.headers()) {
        let error = HttpError::new(StatusCode::FORBIDDEN, "the console's API refuses requests from other origins");
        return Ok(request.into_response(error.error_response()).map_into_right_body());
    }
    Ok(next.call(request).await?.map_into_left_body())
}

/// Browsers send `Sec-Fetch-Site` only over TLS or to loopback. It is preferred because a proxy may rewrite `Host`.
fn is_cross_origin(headers: &HeaderMap) -> bool {
    match (headers.get("sec-fetch-site"), headers.get(header::ORIGIN)) {
        (Some(site), _) => site != "same-origin" && site != "none",
        (None, Some(origin)) => !is_same_origin(origin.to_str().unwrap_or_default(), headers),
        (None, None) => false,
    }
}

/// Middleware for every response of the console.
pub async fn add_headers(
    request: ServiceRequest,
    next: Next<impl MessageBody>,
) -> Result<ServiceResponse<impl MessageBody>, Error> {
    let mut response = next.call(request).await?;
    let headers = response.headers_mut();
    if !headers.contains_key(header::CONTENT_SECURITY_POLICY) {
        headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    }
    if headers.contains_key(header::WWW_AUTHENTICATE) {
        headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(CHALLENGE));
    }
    for (name, value) in [
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CROSS_ORIGIN_RESOURCE_POLICY, "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_page_itself_and_programs_pass() {
        for (lines, is_refused) in [
            (&[][..], false),
            (&[("origin", "http://db1:8098")], false),
            (&[("origin", "http://db1:8099")], true),
            (&[("origin", "null")], true),
            (&[("sec-fetch-site", "none")], false),
            (&[("sec-fetch-site", "same-site")], true),
            (&[("sec-fetch-site", "cross-site")], true),
            (&[("sec-fetch-site", "same-origin"), ("origin", "https://proxy")], false),
        ] {
            let mut headers = HeaderMap::new();
            for (name, value) in lines.iter().chain(&[("host", "db1:8098")]) {
                headers.insert(header::HeaderName::from_static(name), HeaderValue::from_static(value));
            }
            assert_eq!(is_cross_origin(&headers), is_refused, "{lines:?}");
        }
    }
}
