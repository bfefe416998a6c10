//! Authentication, by `Authorization: Basic` or else by the client certificate.
//!
//! Handlers extract an [`Authenticated`] caller, which every request to the node needs. The result is cached per
//! connection until the header changes.

use std::cell::RefCell;
use std::future::{Ready, ready};

use actix_web::dev::{Payload, ServiceResponse};
use actix_web::http::header::{AUTHORIZATION, HeaderValue, USER_AGENT};
use actix_web::http::{ConnectionType, StatusCode};
use actix_web::{FromRequest, HttpRequest, web};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures_util::future::{Either, LocalBoxFuture};
use kv_core::access::Need;
use kv_core::access::acl::DEFAULT_USER;
use kv_node::NodeHandle;
use kv_node::clients::access::{Caller, Guard};
use kv_wire::access::Login;

use super::backend::{Backend, ConnectionPermit};
use super::error::{HttpError, HttpResult};

/// The authentication state of one connection.
pub struct ConnectionAuth(RefCell<State>);

struct State {
    caller: Caller,
    /// The `Authorization` header that authenticated `caller`.
    header: Option<HeaderValue>,
    /// Whether the node has ignored the credentials in `header`, because the default user had no password.
    is_ignored: bool,
    permit: ConnectionPermit,
}

impl ConnectionAuth {
    pub fn new(anonymous: Caller, permit: ConnectionPermit) -> ConnectionAuth {
        ConnectionAuth(RefCell::new(State { caller: anonymous, header: None, is_ignored: false, permit }))
    }
}

/// The extractor of a request's [`Caller`].
pub struct Authenticated(pub Caller);

impl FromRequest for Authenticated {
    type Error = HttpError;
    type Future = Either<Ready<HttpResult<Self>>, LocalBoxFuture<'static, HttpResult<Self>>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        match cached_caller(request) {
            Some(caller) => Either::Left(ready(Authenticated::check(caller))),
            None => Either::Right(Box::pin(log_in(request.clone()))),
        }
    }
}

impl Authenticated {
    fn check(caller: Caller) -> HttpResult<Authenticated> {
        caller.may(Need::Login)?;
        Ok(Authenticated(caller))
    }
}

fn cached_caller(request: &HttpRequest) -> Option<Caller> {
    let state = request.conn_data::<ConnectionAuth>()?.0.borrow();
    let is_current = !state.caller.is_stranger() && state.header.as_ref() == request.headers().get(AUTHORIZATION);
    if state.is_ignored && !backend(request)?.is_default_open() {
        return None;
    }
    is_current.then(|| state.caller.clone())
}

fn backend(request: &HttpRequest) -> Option<&Backend> {
    request.app_data::<web::Data<Backend>>().map(web::Data::get_ref)
}

/// Whether a login without TLS counts as anonymous while the default user has no password. A proxy may forward its own
/// credentials, and a web page must not pass the `host` guard with a password that it has made up.
fn proves_nothing(login: &Login, guard: &Guard) -> bool {
    let is_default_rule = login.user == DEFAULT_USER && guard.current_users().acl_users().contains_key(DEFAULT_USER);
    is_default_rule || !guard.knows(&login.user)
}

async fn log_in(request: HttpRequest) -> HttpResult<Authenticated> {
    let (Some(auth), Some(backend)) = (request.conn_data::<ConnectionAuth>(), backend(&request)) else {
        return Err(HttpError::stopping());
    };
    let caller = auth.0.borrow().caller.clone();
    caller.is_heard()?;
    let node = backend.with_node(NodeHandle::clone)?;
    let header = request.headers().get(AUTHORIZATION);
    let mut login = header.and_then(basic);
    let ignored = login
        .take_if(|login| !caller.is_encrypted() && backend.is_default_open() && proves_nothing(login, &node.guard));
    if let Some(login) = &login {
        node.verify_password(&caller, login).await?;
    }
    let program = request.headers().get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    let logged_in = node.log_in(&caller, program, login.as_ref())?;
    let mut state = auth.0.borrow_mut();
    backend.admit_connection(&caller, &mut state.permit)?;
    state.caller = logged_in.clone();
    state.header = header.cloned();
    state.is_ignored = ignored.is_some();
    Authenticated::check(logged_in)
}

/// Authenticates only if that is required, so that an open node can serve static pages before it is ready.
pub async fn authenticate_if_required(request: &HttpRequest, backend: &Backend) -> HttpResult<()> {
    if backend.is_open() { Ok(()) } else { Authenticated::extract(request).await.map(drop) }
}

/// Closes an unauthenticated connection after its first response, unless the node is open.
pub fn close_unauthenticated<B>(response: &mut ServiceResponse<B>) {
    let is_anonymous =
        response.request().conn_data::<ConnectionAuth>().is_none_or(|auth| auth.0.borrow().caller.is_stranger());
    let is_unauthenticated = is_anonymous || response.status() == StatusCode::UNAUTHORIZED;
    if is_unauthenticated && !backend(response.request()).is_some_and(Backend::is_open) {
        response.response_mut().head_mut().set_connection_type(ConnectionType::Close);
    }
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
