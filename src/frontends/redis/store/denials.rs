//! Carries the denials of a transactional bucket's leader to the client's node, for its audit log.
//!
//! Only the leader knows the prefixes of an index, and the keys that a script uses. The reply is no evidence of a
//! denial, because a script can catch the error.

use std::cell::RefCell;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kv_core::access::Grants;
use kv_core::msgpack;
use kv_node::clients::access::Caller;
use kv_transactions::state::strings::{self, Strings};

/// Follows the grants in a request's context. Without it, a leader of release 0.1.7 reports no denials.
const ACCEPTS_DENIALS: u8 = 1;
/// Precedes the denials in a step's reply. No reply starts with this byte.
const MARKER: u8 = 0xc1;
/// For each step. A script can be denied in a loop.
pub const DENIALS_MAX: usize = 16;

/// The context of a request of a user with these grants.
pub fn encode_context(grants: &Grants) -> Bytes {
    let mut context = msgpack::encode(grants);
    context.push(ACCEPTS_DENIALS);
    context.into()
}

/// The grants are `None` for an unrestricted user.
#[inline]
pub fn decode_context(mut context: &[u8]) -> (Option<Grants>, Denials) {
    if context.is_empty() {
        return (None, Denials(None));
    }
    let grants = msgpack::decode_prefix(&mut context).unwrap_or_default();
    (Some(grants), Denials(Some(RefCell::default())))
}

/// The reasons of one step's denials. `None` if they are not reported.
#[derive(Default)]
pub struct Denials(Option<RefCell<Vec<String>>>);

impl Denials {
    /// Does nothing unless the error reply is a denial.
    pub fn record(&self, error: &str) {
        if let Some(list) = &self.0
            && let Some(reason) = reason_of(error)
            && list.borrow().len() < DENIALS_MAX
        {
            list.borrow_mut().push(reason.into());
        }
    }

    /// Inserts the denials before the step's reply, which begins at `start`.
    #[inline]
    pub fn attach(&self, out: &mut BytesMut, start: usize) {
        if let Some(list) = &self.0
            && !list.borrow().is_empty()
        {
            let reply = out[start..].to_vec();
            out.truncate(start);
            out.put_u8(MARKER);
            strings::put(out, &msgpack::encode(&*list.borrow()));
            out.put_slice(&reply);
        }
    }
}

fn reason_of(error: &str) -> Option<&str> {
    error.strip_prefix("NOPERM ")
}

/// Records an error reply in the audit log if it is a denial.
pub fn audit(error: &str, caller: &Caller) {
    if let Some(reason) = reason_of(error) {
        caller.record_denial(reason);
    }
}

/// Moves the denials from the replies to the audit log.
pub fn detach(replies: &mut Strings, caller: &Caller) {
    if !replies.clone().any(|reply| reply.first() == Some(&MARKER)) {
        return;
    }
    let mut plain = BytesMut::new();
    for mut reply in replies.clone() {
        if reply.first() == Some(&MARKER) {
            reply.advance(1);
            let mut parts = Strings(reply);
            let reasons: Vec<String> = msgpack::decode(&parts.next().unwrap_or_default()).unwrap_or_default();
            for reason in reasons {
                caller.record_denial(&reason);
            }
            reply = parts.0;
        }
        strings::put(&mut plain, &reply);
    }
    *replies = Strings(plain.freeze());
}
