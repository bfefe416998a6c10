//! What a client does with the users that ACL rules define: it is checked against them, and may change them.

use std::sync::LazyLock;
use std::time::Duration;

use kv_core::access::acl::{DEFAULT_USER, Parser, Passwords};
use kv_core::access::{Privileges, Users};
use kv_core::sync::lock;
use kv_node::runtime::env::now;
use kv_wire::access::passwords_of;
use kv_wire::peer::{ClientFilter, ClientQuery};
use kv_wire::tree::TreeFailure;

use super::acl::{DatabaseChoice, Denial, DenialReason, Settings};
use super::acl_log::Event;
use super::channel::Shared;
use super::client::Client;
use super::script_inputs::Restrictions;
use crate::error::{CommandError, CommandResult};

/// For storing a change, and again for its confirmation by all nodes.
const CHANGE_TIME: Duration = Duration::from_secs(5);

impl Shared {
    pub fn acl_settings(&self) -> &Settings {
        static NONE: LazyLock<Settings> = LazyLock::new(Settings::default);
        self.standalone.as_ref().map_or_else(|| &*NONE, |standalone| &standalone.access)
    }
}

impl Client {
    pub fn acl_parser(&self, is_known: fn(&str) -> bool) -> Parser {
        let configured = match self.caller.requires_user() {
            true => Passwords::default(),
            false => passwords_of(self.node().config.node.resp.password.as_deref()),
        };
        self.channel.shared.acl_settings().parser(configured, is_known)
    }

    /// For the node that runs one of this client's scripts. `None` if there are none.
    pub fn restrictions(&self) -> CommandResult<Option<Box<Restrictions>>> {
        let renames = &self.channel.shared.acl_settings().renames;
        let users = self.node().guard.current_users();
        // The user may have been deleted since its command was authorized.
        let rules = match self.caller.privileges(&users)? {
            Privileges::Rules(permissions, _) => Some(permissions),
            Privileges::All | Privileges::Grants(_) => None,
        };
        if rules.is_none() && renames.is_empty() {
            return Ok(None);
        }
        let databases = DatabaseChoice {
            selected: self.caller.database_zero().database_of(&self.bucket).unwrap_or_default(),
            count: self.node().config.node.resp.databases,
        };
        let limits_databases = rules.is_some_and(|rules| rules.selectors().any(|one| one.databases.is_some()));
        Ok(Some(Box::new(Restrictions {
            renames: renames.clone(),
            user: self.caller.user_name().into(),
            permissions: rules.cloned(),
            recorded: Default::default(),
            databases: limits_databases.then_some(databases),
        })))
    }

    /// Adds a denial to the audit log and to `ACL LOG`, and returns its reply.
    pub fn deny(&self, denial: Denial, is_in_script: bool) -> CommandError {
        let user = self.caller.user_name();
        self.caller.record_denial(&denial.summary(user));
        let error = CommandError::NoPermission(denial.message(user));
        self.add_to_acl_log(denial, user, is_in_script);
        error
    }

    /// The audit log has it already.
    pub fn log_failed_login(&self, command: &str, user: &str) {
        // An unknown name may be a password in the wrong place.
        let is_known = user == DEFAULT_USER || self.node().guard.knows(user);
        let denial = Denial::new(DenialReason::Auth, command.to_uppercase().as_bytes());
        self.add_to_acl_log(denial, if is_known { user } else { "?" }, false);
    }

    fn add_to_acl_log(&self, denial: Denial, user: &str, is_in_script: bool) {
        let inbox = &self.channel.inbox;
        let context = match inbox.lock().profile.as_ref().and_then(|profile| profile.queued) {
            _ if is_in_script => "lua",
            Some(_) => "multi",
            None => "toplevel",
        };
        let mut client = inbox.describe(&self.channel.shared.statistics);
        // A connection has no profile during its handshake.
        if client.is_empty() {
            client = format!("addr={}", self.caller.from());
        }
        let event = Event { denial, context, user: user.into() };
        lock(&self.channel.shared.acl_log).add(event, self.bucket.clone(), client, self.now_ms());
    }

    /// Returns once every node enforces the change. `description` is for the audit log.
    pub async fn change_users(
        &self,
        description: &str,
        change: &(dyn Fn(&mut Users) -> Result<(), String> + Sync),
    ) -> CommandResult<()> {
        let before = self.node().guard.current_users();
        let result = self.node().change_acl_users(change, now() + CHANGE_TIME).await;
        // The reason of an invalid rule may repeat a password.
        self.caller.changed(description, &result.as_ref().map_err(|failure| code_of(failure).1));
        let users = result.map_err(to_error)?;
        let missing = self.node().await_users(users.version, now() + CHANGE_TIME).await;
        for name in before.acl_users().keys().filter(|name| *name != DEFAULT_USER) {
            if !users.by_name.contains_key(name) {
                self.disconnect(name).await;
            }
        }
        match missing.map_err(to_error)?.first() {
            None => Ok(()),
            Some((node, why)) => Err(CommandError::Coded(
                format!("UNKNOWN the change is stored, but node {node} may still use the old users: {why}").into(),
            )),
        }
    }

    /// Tells `kv-server redis` of a `CONFIG SET requirepass`, which its next start undoes.
    pub async fn announce_password(&self, passwords: Passwords) {
        if let Some(notify) = self.channel.shared.acl_settings().on_password_set.clone() {
            self.workers().run(move || notify(&passwords)).await;
        }
    }

    /// Like [`Client::change_users`], for a change after which the users agree with the ACL file.
    pub async fn apply_acl_file(
        &self,
        description: &str,
        change: &(dyn Fn(&mut Users) -> Result<(), String> + Sync),
    ) -> CommandResult<()> {
        self.change_users(description, change).await?;
        if let Some(notify) = self.channel.shared.acl_settings().on_file_applied.clone() {
            self.workers().run(move || notify()).await;
        }
        Ok(())
    }

    /// This connection stays open for its reply. The next command of a deleted user closes it.
    async fn disconnect(&self, user: &str) {
        let inbox = &self.channel.inbox;
        let own = inbox.lock().profile.as_ref().map(|profile| ClientFilter::Except(profile.node, profile.id));
        let filters = [ClientFilter::User(user.into())].into_iter().chain(own).collect();
        // Two connections that delete each other's users must not wait for each other.
        inbox.is_settled.send_replace(true);
        self.node().query_clients(self.channel.arbiter, ClientQuery { filters, kills: true }).await;
        inbox.is_settled.send_replace(false);
    }
}

/// The error code, and a summary without client input.
fn code_of(failure: &TreeFailure) -> (&'static str, &'static str) {
    match failure {
        TreeFailure::OutcomeUnknown { .. } => ("UNKNOWN", "the outcome is unknown"),
        TreeFailure::NotConnected { .. }
        | TreeFailure::Unavailable { .. }
        | TreeFailure::TooMany { .. }
        | TreeFailure::ShuttingDown => ("TRYAGAIN", "the coordination service is unavailable"),
        _ => ("ERR", "the change was refused"),
    }
}

fn to_error(failure: TreeFailure) -> CommandError {
    CommandError::Coded(format!("{} {failure}", code_of(&failure).0).into())
}
