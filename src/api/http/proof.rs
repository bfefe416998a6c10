//! Who asks: the user of `Authorization: Basic`, else that of the connection's certificate.
//!
//! A handler gets its [`Caller`] as an argument, and without one nothing can be asked of the node. The header comes with every request; a
//! connection logs in anew only when it is another one.

use std::cell::RefCell;
use std::future::{Ready, ready};

use actix_web::body::MessageBody;
use actix_web::dev::{Payload, ServiceRequest, ServiceResponse};
use actix_web::http::header::{AUTHORIZATION, HeaderValue, USER_AGENT};
use actix_web::http::{ConnectionType, StatusCode};
use actix_web::middleware::Next;
use actix_web::{Error, FromRequest, HttpRequest, web};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use super::desk::Desk;
use super::refusal::Refusal;
use crate::core::access::Need;
use crate::node::access::Caller;
use crate::node::admission::Permit;
use crate::wire::access::Login;

/// What a connection has shown of its caller.
pub struct Proof {
    /// Who it is, and by which header.
    known: RefCell<(Caller, Option<HeaderValue>)>,
    /// Taken when it logs in, for as long as it is open.
    permit: RefCell<Option<Permit>>,
}

impl Proof {
    /// Of one that has asked nothing yet.
    pub fn new(stranger: Caller) -> Proof {
        Proof { known: RefCell::new((stranger, None)), permit: RefCell::default() }
    }
}

impl FromRequest for Caller {
    type Error = Refusal;
    type Future = Ready<Result<Caller, Refusal>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(caller(request))
    }
}

fn caller(request: &HttpRequest) -> Result<Caller, Refusal> {
    let (Some(proof), Some(desk)) = (request.conn_data::<Proof>(), request.app_data::<web::Data<Desk>>()) else {
        return Err(Refusal::stopping());
    };
    let ((caller, known_by), header) = (&mut *proof.known.borrow_mut(), request.headers().get(AUTHORIZATION));
    if caller.is_stranger() || known_by.as_ref() != header {
        caller.is_heard()?;
        let program = request.headers().get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
        let logged_in = desk.with(|node| {
            // A proxy before an open node may pass on credentials of its own.
            let login = header.and_then(basic).filter(|login| caller.is_encrypted() || node.guard.knows(&login.user));
            node.log_in(caller, program, login.as_ref())
        })??;
        desk.seat(&mut proof.permit.borrow_mut())?;
        (*caller, *known_by) = (logged_in, header.cloned());
    }
    caller.may(Need::Login)?;
    Ok(caller.clone())
}

/// For what an open node tells before it serves, and knows its users.
pub fn user_if_locked(request: &HttpRequest, desk: &Desk) -> Result<(), Refusal> {
    if desk.is_locked() { caller(request).map(drop) } else { Ok(()) }
}

/// Ends a stranger's connection with its first answer, whatever that is: on a locked node only users keep one.
pub async fn see_off(
    request: ServiceRequest,
    next: Next<impl MessageBody>,
) -> Result<ServiceResponse<impl MessageBody>, Error> {
    let mut response = next.call(request).await?;
    let is_stranger = response.request().conn_data::<Proof>().is_none_or(|proof| proof.known.borrow().0.is_stranger());
    if is_stranger || response.status() == StatusCode::UNAUTHORIZED {
        response.response_mut().head_mut().set_connection_type(ConnectionType::Close);
    }
    Ok(response)
}

fn basic(header: &HeaderValue) -> Option<Login> {
    let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    Some(Login::of(&decoded[..colon], &decoded[colon + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_basic_names_a_user() {
        let login = |header| basic(&HeaderValue::from_static(header));
        assert_eq!(login("basic  d2ViOmE6Yg=="), Some(Login::of(b"web", b"a:b")));
        for other in ["", "Basic", "Basic d2Vi", "Basic !", "Bearer d2ViOmE6Yg=="] {
            assert_eq!(login(other), None, "{other}");
        }
    }
}
