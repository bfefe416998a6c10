//! Checks whether a connection's user may run a command.

use bytes::Bytes;
use kv_core::access::{Grant, Need, Right};
use kv_core::request::Setting;
use kv_node::clients::access::Caller;

use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::semantics::Entry;
use crate::session::Session;
use crate::table::{Access, Call, Flag, Handler, check_rules};

/// Checks all of a call's keys up front, so that it is denied as a whole. The node checks each request again.
pub fn authorize(call: &Call, session: &mut Session) -> CommandResult<()> {
    if call.command.access == Access::Open {
        return Ok(());
    }
    session.ensure_logged_in()?;
    if is_unrestricted(session) { Ok(()) } else { authorize_user(call, session) }
}

/// Whether a session that has logged in may run every command.
#[inline]
pub fn is_unrestricted(session: &mut Session) -> bool {
    session.caller().is_unrestricted() && session.users.current().acl_users().is_empty()
}

fn authorize_user(call: &Call, session: &mut Session) -> CommandResult<()> {
    if let Some(user) = session.client.caller.acl_rules(session.users.current()) {
        return check_rules(call, &user.permissions).map_err(|denial| session.client.deny(denial, false));
    }
    let caller = session.caller();
    let bucket = &session.client.bucket;
    if caller.is_unrestricted() {
        return Ok(());
    }
    // A script makes all clients of the bucket wait, whether or not it goes on to access a key.
    if call.command.handler.runs_script() && session.client.is_transactional() && !may_write_in(caller, bucket) {
        caller.may(Need::Listing(bucket, b""))?;
    }
    Ok(check_keys(call, bucket, || session.client.setting(0), |need| caller.may(need))?)
}

fn may_write_in(caller: &Caller, bucket: &Bytes) -> bool {
    let is_in_bucket = |grant: &Grant| grant.scope.bucket.as_ref().is_none_or(|own| own == bucket);
    caller.grants().is_some_and(|all| all.0.iter().any(|grant| grant.right == Right::Write && is_in_bucket(grant)))
}

/// Calls `may` with each permission that the call needs.
pub fn check_keys<'a, E>(
    call: &Call,
    bucket: &[u8],
    setting: impl FnOnce() -> Setting<'a> + Copy,
    may: impl Fn(Need) -> Result<(), E>,
) -> Result<(), E> {
    let rights: &[Right] = match call.command.access {
        Access::Cluster(right) => return may(Need::All(right)),
        _ if call.keys().next().is_none() || call.command.has(Flag::AuthorizesKeys) => return may(Need::Login),
        Access::Read => &[Right::Read],
        Access::Write if !has_reading_option(call, setting) => &[Right::Write],
        _ => &[Right::Write, Right::Read],
    };
    if call.reads_any_key() {
        may(Need::Bucket(Right::Read, bucket))?;
    }
    let stores = call.command.has(Flag::Stores);
    let moves = call.command.has(Flag::Moves);
    call.keys().enumerate().try_for_each(|(index, name)| {
        let rights: &[Right] = match index {
            0 if stores => &[Right::Write],
            _ if stores => &[Right::Read],
            1 if moves => &[Right::Write],
            _ => rights,
        };
        rights.iter().try_for_each(|right| may(Need::Key(*right, bucket, name)))
    })
}

/// Whether an option, such as `NX` in `SET`, makes a write depend on the stored value.
fn has_reading_option<'a>(call: &Call, setting: impl FnOnce() -> Setting<'a>) -> bool {
    let has_options = call.words.len() as u64 > call.command.arity.unsigned_abs();
    let (Handler::Key(function), [_, key, rest @ ..], true) = (call.command.handler, &call.words[..], has_options)
    else {
        return false;
    };
    let mut entry = Entry::hidden(key, setting());
    function(&mut Arguments::new(call.command.name, rest), &mut entry) == Err(CommandError::NotLoaded)
}
