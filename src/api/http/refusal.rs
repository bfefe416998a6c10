//! What is no success: a status, and a sentence in Riak's words where it has some.

use std::fmt;

use actix_web::body::BoxBody;
use actix_web::http::StatusCode;
use actix_web::http::header::{ContentType, HeaderName, RETRY_AFTER, WWW_AUTHENTICATE};
use actix_web::{HttpResponse, ResponseError};

use crate::core::access::Denied;
use crate::core::request::{Failure, Kind};
use crate::wire::tree::TreeFailure;

/// An answer that is no success.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    status: StatusCode,
    reason: String,
    headers: Vec<(HeaderName, String)>,
}

impl Refusal {
    /// With a reason, one or more lines without the last end.
    pub fn new(status: StatusCode, reason: impl Into<String>) -> Refusal {
        Refusal { status, reason: reason.into(), headers: vec![] }
    }

    /// What is asked makes no sense.
    pub fn bad(reason: impl Into<String>) -> Refusal {
        Refusal::new(StatusCode::BAD_REQUEST, reason)
    }

    /// The key, or the resource, is not there.
    pub fn not_found() -> Refusal {
        Refusal::new(StatusCode::NOT_FOUND, "not found")
    }

    /// The node does not serve yet, or no more.
    pub fn not_ready(reason: &str) -> Refusal {
        Refusal::new(StatusCode::SERVICE_UNAVAILABLE, format!("the node does not serve: {reason}")).retry_after(1000)
    }

    /// The node serves no more.
    pub fn stopping() -> Refusal {
        Refusal::not_ready("it is stopping")
    }

    /// Whether the same may succeed later.
    pub fn is_temporary(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE
    }

    /// Why.
    pub fn reason(&self) -> &str {
        &self.reason
    }

    /// Says one thing more.
    pub fn header(mut self, name: HeaderName, value: impl Into<String>) -> Refusal {
        self.headers.push((name, value.into()));
        self
    }

    fn retry_after(self, ms: u32) -> Refusal {
        self.header(RETRY_AFTER, ms.div_ceil(1000).max(1).to_string())
    }
}

impl From<Denied> for Refusal {
    fn from(denied: Denied) -> Refusal {
        match denied {
            Denied::Plain => Refusal::bad(format!("{denied}: write https://")),
            Denied::NotGranted { .. } => Refusal::new(StatusCode::FORBIDDEN, denied.told()),
            _ => Refusal::new(StatusCode::UNAUTHORIZED, denied.told()).header(WWW_AUTHENTICATE, "Basic realm=\"KV\""),
        }
    }
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Refusal {
        let unavailable = |riaks: String| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, format!("{riaks}\n{failure}"));
        match &failure {
            _ if failure.is_denied() => Refusal::new(StatusCode::FORBIDDEN, failure.to_string()),
            Failure::Invalid(_) | Failure::BadContext(_) => Refusal::bad(failure.to_string()),
            Failure::TooLarge { .. } => Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, failure.to_string()),
            Failure::TooMany { .. } | Failure::Siblings { .. } => {
                Refusal::new(StatusCode::CONFLICT, failure.to_string())
            }
            Failure::QuorumNotMet { kind, needed, got, primaries_needed, primaries_got, .. } => {
                // What counts as written here is durable: Riak's DW.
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
            | Failure::Outdated { .. }
            | Failure::Moved { .. }
            | Failure::NotCovered { .. }
            | Failure::ShuttingDown => Refusal::new(StatusCode::SERVICE_UNAVAILABLE, failure.to_string()),
        }
    }
}

impl From<TreeFailure> for Refusal {
    /// Of the coordination service.
    fn from(failure: TreeFailure) -> Refusal {
        let status = match failure {
            TreeFailure::Invalid { .. } => StatusCode::BAD_REQUEST,
            TreeFailure::BadVersion { .. } | TreeFailure::NodeExists { .. } => StatusCode::CONFLICT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Refusal::new(status, failure.to_string())
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}: {}", self.status, self.reason)
    }
}

impl std::error::Error for Refusal {}

impl ResponseError for Refusal {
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
    use super::*;
    use crate::core::id::NodeId;

    fn not_met(kind: Kind, got: u8, primaries: (u8, u8)) -> Refusal {
        let (primaries_needed, primaries_got) = primaries;
        let missing = vec![NodeId(3)];
        let (needed, unleased, applied) = (2, vec![], false);
        Failure::QuorumNotMet { kind, needed, got, primaries_needed, primaries_got, missing, unleased, applied }.into()
    }

    #[test]
    fn a_shortfall_begins_with_riaks_sentence() {
        for (refusal, sentence) in [
            (not_met(Kind::Read, 1, (0, 0)), "R-value unsatisfied: 1/2"),
            (not_met(Kind::Read, 2, (2, 1)), "PR-value unsatisfied: 1/2"),
            (not_met(Kind::Write, 1, (0, 0)), "DW-value unsatisfied: 1/2"),
            (not_met(Kind::Write, 2, (2, 1)), "PW-value unsatisfied: 1/2"),
        ] {
            assert_eq!(refusal.status, StatusCode::SERVICE_UNAVAILABLE);
            assert_eq!(refusal.reason.lines().next(), Some(sentence));
            assert!(refusal.reason.contains("node 3 missing"), "{refusal}");
        }
    }

    #[test]
    fn an_overloaded_node_says_when_to_come_back() {
        let overloaded = Failure::Overloaded { limit: "limits.calls_in_flight_max".into(), retry_after_ms: 50 };
        assert_eq!(Refusal::from(overloaded).headers, [(RETRY_AFTER, "1".into())]);
    }
}
