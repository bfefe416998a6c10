//! Decides whether a connection's user may run a command.
//!
//! A command leaves a connection through the dispatcher or through a `Forwarder`, and both ask an [`Authorizer`]. It
//! checks all keys up front, so that a command is denied as a whole.

use bytes::Bytes;
use kv_core::access::{Denied, Grant, Grants, Need, Privileges, Right};
use kv_core::mutant;
use kv_core::request::Setting;
use kv_resp::{PeekedCommand, peek_command};

use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::semantics::Entry;
use crate::session::Session;
use crate::store::Client;
use crate::store::acl::{DatabaseChoice, Denial};
use crate::table::{Access, Call, Command, Flag, Handler, allows_single_key, check_rules};

/// Logs in anonymously where that is allowed, and records a denial.
#[inline]
pub fn authorize(call: &Call, session: &mut Session) -> CommandResult<()> {
    if call.command.access == Access::Open {
        return Ok(());
    }
    session.ensure_logged_in()?;
    let decision = Authorizer::of(session).map_err(Refused::Denied).and_then(|authorizer| authorizer.decide(call));
    decision.map_err(|refused| refused.record(&session.client))
}

/// The privileges of a session at one moment.
pub struct Authorizer<'a> {
    pub client: &'a Client,
    privileges: Privileges<'a>,
    databases: DatabaseChoice,
}

enum Refused {
    /// By its login or its grants.
    Denied(Denied),
    ByRules(Denial),
}

impl Refused {
    #[cold]
    fn record(self, client: &Client) -> CommandError {
        match self {
            Refused::ByRules(denial) => client.deny(denial, false),
            Refused::Denied(denied) => {
                client.caller.record_denial(&denied.to_string());
                denied.into()
            }
        }
    }
}

impl<'a> Authorizer<'a> {
    /// Fails if the session has not logged in, or its login has been revoked.
    #[inline]
    pub fn of(session: &'a mut Session) -> Result<Authorizer<'a>, Denied> {
        let databases = session.database_choice();
        let client = &*session.client;
        Ok(Authorizer { client, privileges: client.caller.privileges(session.users.current())?, databases })
    }

    /// For a command that is still in the input. Its words are copied only if its key alone does not allow it.
    #[inline]
    pub fn allows_encoded(&self, command: &'static Command, peeked: PeekedCommand, encoded: &[u8]) -> bool {
        if matches!(self.privileges, Privileges::All) || mutant!(ForwardUnauthorized) {
            return true;
        }
        let is_allowed = || {
            let mut words = Vec::with_capacity(peeked.words);
            peek_command(encoded, |word| words.push(Bytes::copy_from_slice(word)));
            self.decide(&Call { command, words }).is_ok()
        };
        if let (Handler::Key(_), Some(key)) = (command.handler, peeked.first_argument)
            && self.allows_with_any_options(command, key)
        {
            debug_assert!(is_allowed(), "the key alone must not allow more than the whole {}", command.name);
            return true;
        }
        is_allowed()
    }

    #[inline]
    fn allows_with_any_options(&self, command: &'static Command, key: &[u8]) -> bool {
        match self.privileges {
            Privileges::All => true,
            Privileges::Rules(permissions, _) => allows_single_key(command, key, permissions, self.databases),
            Privileges::Grants(grants) => {
                let has = |right| grants.meet(Need::Key(right, &self.client.bucket, key));
                has(Right::Read) && (command.access == Access::Read || has(Right::Write))
            }
        }
    }

    #[inline]
    fn decide(&self, call: &Call) -> Result<(), Refused> {
        match self.privileges {
            Privileges::All => Ok(()),
            Privileges::Rules(permissions, _) => {
                check_rules(call, permissions, self.databases).map_err(Refused::ByRules)
            }
            Privileges::Grants(grants) => self.decide_by_grants(call, grants).map_err(Refused::Denied),
        }
    }

    fn decide_by_grants(&self, call: &Call, grants: &Grants) -> Result<(), Denied> {
        let Client { bucket, caller, .. } = self.client;
        let may = |need: Need| if grants.meet(need) { Ok(()) } else { Err(caller.lacking(need)) };
        // A script makes all clients of the bucket wait, whether or not it goes on to access a key.
        if call.command.handler.runs_script() && self.client.is_transactional() && !may_write_in(grants, bucket) {
            may(Need::Listing(bucket, b""))?;
        }
        check_grants(call, bucket, || self.client.setting(0), may)
    }
}

fn may_write_in(grants: &Grants, bucket: &Bytes) -> bool {
    let is_in_bucket = |grant: &Grant| grant.scope.bucket.as_ref().is_none_or(|own| own == bucket);
    grants.0.iter().any(|grant| grant.right == Right::Write && is_in_bucket(grant))
}

/// Calls `may` with each permission that the call needs.
pub fn check_grants<'a, E>(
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
