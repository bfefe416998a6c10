//! Error responses. Where Riak has a message for the same error, the body starts with it, because clients match on it.

use std::fmt;

use actix_web::body::BoxBody;
use actix_web::http::StatusCode;
use actix_web::http::header::{ContentType, HeaderName, RETRY_AFTER, WWW_AUTHENTICATE};
use actix_web::{HttpResponse, ResponseError};
use kv_core::access::Denied;
use kv_core::request::{Failure, Kind};
use kv_wire::tree::TreeFailure;

pub type HttpResult<T = HttpResponse> = Result<T, HttpError>;

/// An error status with a plain-text body.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HttpError {
    status: StatusCode,
    reason: String,
    headers: Vec<(HeaderName, String)>,
    is_wrong_type: bool,
}

impl HttpError {
    /// `reason` has no trailing newline.
    pub fn new(status: StatusCode, reason: impl Into<String>) -> HttpError {
        HttpError { status, reason: reason.into(), headers: vec![], is_wrong_type: false }
    }

    /// The key holds a value of another type.
    pub fn wrong_type(reason: String) -> HttpError {
        HttpError { is_wrong_type: true, ..HttpError::new(StatusCode::CONFLICT, reason) }
    }

    pub fn bad_request(reason: impl Into<String>) -> HttpError {
        HttpError::new(StatusCode::BAD_REQUEST, reason)
    }

    pub fn not_found() -> HttpError {
        HttpError::new(StatusCode::NOT_FOUND, "not found")
    }

    /// The node is starting or stopping.
    pub fn not_ready(reason: &str) -> HttpError {
        HttpError::new(StatusCode::SERVICE_UNAVAILABLE, format!("the node is not ready: {reason}")).retry_after(1000)
    }

    pub fn stopping() -> HttpError {
        HttpError::not_ready("it is stopping")
    }

    /// Whether a retry may succeed.
    pub fn is_temporary(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE
    }

    pub fn is_wrong_type(&self) -> bool {
        self.is_wrong_type
    }

    pub fn reason(&self) -> &str {
        &self.reason
    }

    pub fn header(mut self, name: HeaderName, value: impl Into<String>) -> HttpError {
        self.headers.push((name, value.into()));
        self
    }

    fn retry_after(self, ms: u32) -> HttpError {
        self.header(RETRY_AFTER, ms.div_ceil(1000).max(1).to_string())
    }
}

impl From<Denied> for HttpError {
    fn from(denied: Denied) -> HttpError {
        match denied {
            Denied::Plain => HttpError::bad_request(format!("{denied}: use https://")),
            Denied::NotGranted { .. } => HttpError::new(StatusCode::FORBIDDEN, denied.told()),
            _ => HttpError::new(StatusCode::UNAUTHORIZED, denied.told()).header(WWW_AUTHENTICATE, "Basic realm=\"KV\""),
        }
    }
}

impl From<Failure> for HttpError {
    fn from(failure: Failure) -> HttpError {
        let unavailable = |riak_message: String| {
            HttpError::new(StatusCode::SERVICE_UNAVAILABLE, format!("{riak_message}\n{failure}"))
        };
        match &failure {
            Failure::Denied(_) => HttpError::new(StatusCode::FORBIDDEN, failure.to_string()),
            Failure::WrongType(_) => HttpError::wrong_type(failure.to_string()),
            Failure::BucketFull(_) => HttpError::new(StatusCode::INSUFFICIENT_STORAGE, failure.to_string()),
            Failure::Invalid(_) | Failure::BadContext(_) => HttpError::bad_request(failure.to_string()),
            Failure::TooLarge { .. } => HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, failure.to_string()),
            Failure::TooMany { .. } | Failure::Siblings { .. } => {
                HttpError::new(StatusCode::CONFLICT, failure.to_string())
            }
            Failure::QuorumNotMet { kind, needed, got, primaries_needed, primaries_got, .. } => {
                // W counts durable writes here, which Riak calls DW.
                let (all, owners) = match kind {
                    Kind::Read => ("R", "PR"),
                    Kind::Write => ("DW", "PW"),
                };
                unavailable(match got < needed || *primaries_needed == 0 {
                    true => format!("{all}-value unsatisfied: {got}/{needed}"),
                    false => format!("{owners}-value unsatisfied: {primaries_got}/{primaries_needed}"),
                })
            }
            Failure::Timeout { .. } => unavailable("request timed out".into()),
            Failure::Overloaded { retry_after_ms, .. } => unavailable("overload".into()).retry_after(*retry_after_ms),
            Failure::RingMayBeStale { .. }
            | Failure::OutcomeUnknown(_)
            | Failure::Unavailable { .. }
            | Failure::MissingPages { .. }
            | Failure::CorruptPages { .. }
            | Failure::ReadLimit { .. }
            | Failure::Outdated { .. }
            | Failure::Moved { .. }
            | Failure::NotCovered { .. }
            | Failure::ShuttingDown => HttpError::new(StatusCode::SERVICE_UNAVAILABLE, failure.to_string()),
        }
    }
}

impl From<TreeFailure> for HttpError {
    fn from(failure: TreeFailure) -> HttpError {
        let status = match failure {
            TreeFailure::Invalid { .. } | TreeFailure::Denied { .. } => StatusCode::BAD_REQUEST,
            TreeFailure::BadVersion { .. } | TreeFailure::NodeExists { .. } => StatusCode::CONFLICT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        HttpError::new(status, failure.to_string())
    }
}

impl fmt::Display for HttpError {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}: {}", self.status, self.reason)
    }
}

impl std::error::Error for HttpError {}

impl ResponseError for HttpError {
    fn status_code(&self) -> StatusCode {
        self.status
    }

    fn error_response(&self) -> HttpResponse<BoxBody> {
        let mut response = HttpResponse::build(self.status);
        response.insert_header(ContentType::plaintext());
        for (name, value) in &self.headers {
            response.insert_header((name, value.as_str()));
        }
        response.body(format!("{}\n", self.reason))
    }
}

#[cfg(test)]
mod tests {
    use kv_core::id::NodeId;

    use super::*;

    fn not_met(kind: Kind, got: u8, primaries: (u8, u8)) -> HttpError {
        let (primaries_needed, primaries_got) = primaries;
        let missing = vec![NodeId(3)];
        let (needed, unleased, applied) = (2, vec![], false);
        Failure::QuorumNotMet { kind, needed, got, primaries_needed, primaries_got, missing, unleased, applied }.into()
    }

    #[test]
    fn a_failed_quorum_starts_with_riaks_message() {
        for (error, sentence) in [
            (not_met(Kind::Read, 1, (0, 0)), "R-value unsatisfied: 1/2"),
            (not_met(Kind::Read, 2, (2, 1)), "PR-value unsatisfied: 1/2"),
            (not_met(Kind::Write, 1, (0, 0)), "DW-value unsatisfied: 1/2"),
            (not_met(Kind::Write, 2, (2, 1)), "PW-value unsatisfied: 1/2"),
        ] {
            assert_eq!(error.status, StatusCode::SERVICE_UNAVAILABLE);
            assert_eq!(error.reason.lines().next(), Some(sentence));
            assert!(error.reason.contains("node 3 is unreachable"), "{error}");
        }
    }

    #[test]
    fn overload_sets_retry_after() {
        let overloaded = Failure::Overloaded { limit: "limits.calls_in_flight_max".into(), retry_after_ms: 50 };
        assert_eq!(HttpError::from(overloaded).headers, [(RETRY_AFTER, "1".into())]);
    }
}
