//! CORS, and protection against cross-site requests.
//!
//! Browsers send `Origin` with every request that can change data, so requests without it pass. Other origins than the
//! node's own must be listed in `http.cors_origins`.

use actix_cors::Cors;
use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderMap};
use actix_web::middleware::Condition;

use super::error::{HttpError, HttpResult};

const METHODS: [&str; 5] = ["GET", "HEAD", "POST", "PUT", "DELETE"];
/// How long a browser may cache a preflight response.
const MAX_AGE_S: usize = 600;

/// The allowed origins.
#[derive(Clone)]
pub struct Origins(pub Vec<String>);

impl Origins {
    fn allow(&self, origin: &str) -> bool {
        self.0.iter().any(|allowed| allowed == "*" || allowed.eq_ignore_ascii_case(origin))
    }

    /// Refuses other origins. [`Origins::middleware`] alone would run the request, and only hide its response.
    pub fn check(&self, headers: &HeaderMap) -> HttpResult<()> {
        let Some(origin) = headers.get(header::ORIGIN) else { return Ok(()) };
        let origin = origin.to_str().unwrap_or_default();
        if self.allow(origin) || is_same_origin(origin, headers) {
            return Ok(());
        }
        let reason = format!("origin {origin} is not allowed; add it to [http] cors_origins");
        Err(HttpError::new(StatusCode::FORBIDDEN, reason))
    }

    /// Answers preflight requests, and lets the allowed origins read responses.
    pub fn middleware(&self) -> Condition<Cors> {
        let origins = self.clone();
        let cors = Cors::default()
            .allowed_origin_fn(move |origin, _| origins.allow(origin.to_str().unwrap_or_default()))
            .allowed_methods(METHODS)
            .allow_any_header()
            .expose_any_header()
            .max_age(MAX_AGE_S);
        Condition::new(!self.0.is_empty(), cors)
    }
}

/// Whether the request is same-origin.
pub fn is_same_origin(origin: &str, headers: &HeaderMap) -> bool {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    origin.split_once("://").is_some_and(|(_, authority)| host == Some(authority))
}

#[cfg(test)]
mod tests {
    use actix_web::http::header::HeaderValue;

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
