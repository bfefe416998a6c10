//! CORS, and protection against cross-site requests.
//!
//! Browsers send `Origin` with every request that can change data, so requests without it pass. Other origins than the
//! node's own must be listed in `http.cors_origins`.

use actix_web::body::MessageBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::{self, HeaderMap, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::middleware::Next;
use actix_web::{Error, HttpResponse, ResponseError, web};

use super::error::HttpError;

const METHODS: &str = "GET, HEAD, POST, PUT, DELETE";
/// How long a browser may cache a preflight response.
const MAX_AGE_S: &str = "600";

/// The allowed origins.
pub struct Origins(pub Vec<String>);

impl Origins {
    fn allow(&self, origin: &str) -> bool {
        self.0.iter().any(|allowed| allowed == "*" || allowed.eq_ignore_ascii_case(origin))
    }
}

/// Whether the request is same-origin.
pub fn is_same_origin(origin: &str, headers: &HeaderMap) -> bool {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    origin.split_once("://").is_some_and(|(_, authority)| host == Some(authority))
}

/// Middleware that rejects other origins and adds CORS headers for allowed ones.
pub async fn guard(
    origins: web::Data<Origins>,
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<impl MessageBody>, Error> {
    let Some(origin) = request.headers().get(header::ORIGIN).cloned() else {
        return Ok(next.call(request).await?.map_into_left_body());
    };
    let name = origin.to_str().unwrap_or_default();
    if !origins.allow(name) {
        if is_same_origin(name, request.headers()) {
            return Ok(next.call(request).await?.map_into_left_body());
        }
        let reason = format!("origin {name} is not allowed; add it to [http] cors_origins");
        let error = HttpError::new(StatusCode::FORBIDDEN, reason).error_response();
        return Ok(request.into_response(error).map_into_right_body());
    }
    let is_preflight = request.headers().contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
    let mut response = if request.method() == Method::OPTIONS && is_preflight {
        let wanted = request.headers().get(header::ACCESS_CONTROL_REQUEST_HEADERS).cloned();
        let mut allowed = HttpResponse::NoContent();
        allowed.insert_header((header::ACCESS_CONTROL_ALLOW_METHODS, METHODS));
        allowed.insert_header((header::ACCESS_CONTROL_MAX_AGE, MAX_AGE_S));
        if let Some(wanted) = wanted {
            allowed.insert_header((header::ACCESS_CONTROL_ALLOW_HEADERS, wanted));
        }
        request.into_response(allowed.finish()).map_into_right_body()
    } else {
        next.call(request).await?.map_into_left_body()
    };
    let headers = response.headers_mut();
    let names: Vec<&str> = headers.keys().map(|name| name.as_str()).collect();
    let exposed = HeaderValue::from_str(&names.join(", ")).expect("names of headers are text");
    headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.append(header::VARY, HeaderValue::from_static("Origin"));
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_must_match_exactly() {
        assert!(!Origins(vec![]).allow("https://a.example"));
        assert!(Origins(vec!["https://a.example".into()]).allow("https://A.example"));
        assert!(!Origins(vec!["https://a.example".into()]).allow("https://a.example.evil"));
        assert!(Origins(vec!["*".into()]).allow("null"));
        let mut headers = HeaderMap::new();
        assert!(!is_same_origin("http://localhost:8098", &headers));
        headers.insert(header::HOST, HeaderValue::from_static("localhost:8098"));
        assert!(
            is_same_origin("http://localhost:8098", &headers) && !is_same_origin("http://localhost:8099", &headers)
        );
        assert!(!is_same_origin("null", &headers));
    }
}
