//! Answers commands while the node is starting, as Redis does while it loads its data.
//!
//! Clients set up a connection once, and many do not check the replies. A connection must therefore never continue
//! without a state that its client has asked for, such as a database or a transaction. A command that sets one either
//! takes effect here, or waits for the node. If that takes too long, the connection closes.

use bytes::{Bytes, BytesMut};
use kv_core::access::acl::{AclUser, Passwords};
use kv_listener::{Frontend, SEE_LOG};
use kv_resp::{Protocol, Reply};
use kv_wire::access::Login;

use super::socket::Input;
use crate::arguments::Arguments;
use crate::commands::connection::{
    HelloOptions, hello_reply, is_password, log_in, parse_database_below, parse_muted_replies, parse_name,
    parse_protocol, parse_switch, set_library,
};
use crate::error::{CommandError, CommandResult};
use crate::execution::{Dispatcher, POISONED, is_http};
use crate::session::{Session, client_id};
use crate::store::acl::{DatabaseChoice, Settings};
use crate::store::profile::DEFAULT_USER;
use crate::table::{Access, Call, Command, Flag, Handler, check_rules};

pub struct LoadingSession<'a> {
    frontend: &'a Frontend,
    id: u64,
    settings: &'a Settings,
    /// Whether only the running node can tell how the default user logs in, unless `settings` define it.
    requires_user: bool,
    library: [Bytes; 2],
    state: State,
}

/// What `RESET` clears. [`Session`] describes the settings.
#[derive(Default)]
struct State {
    /// The user and the password that the configuration has accepted.
    login: Option<(String, Vec<u8>)>,
    protocol: Protocol,
    name: Bytes,
    database: u32,
    no_touch: bool,
    muted_replies: u64,
    transaction: Option<Transaction>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Transaction {
    Empty,
    /// A command was refused, so `EXEC` fails even if the node is ready by then.
    Poisoned,
}

/// What the connection does after it has sent the replies.
pub(super) enum Next {
    Read,
    /// The command with this name is still in the input.
    AwaitNode(&'static str),
    Close,
}

impl<'a> LoadingSession<'a> {
    pub fn new(frontend: &'a Frontend, settings: &'a Settings, id: u64, requires_user: bool) -> LoadingSession<'a> {
        let has_rules = frontend.guard.current_users().acl_users().contains_key(DEFAULT_USER);
        let requires_user = requires_user || has_rules;
        LoadingSession { frontend, settings, id, requires_user, library: Default::default(), state: State::default() }
    }

    /// Moves the state to a new session of the node that has become ready.
    pub fn into_dispatcher(self, mut session: Session) -> CommandResult<Dispatcher> {
        let State { login, protocol, name, database, no_touch, muted_replies, transaction } = self.state;
        session.protocol = protocol;
        session.name = name;
        session.library = self.library;
        session.muted_replies = muted_replies;
        session.select(database);
        session.set_no_touch(no_touch);
        // The stored users were not known when the login was accepted.
        if let Some((user, password)) = login {
            log_in("auth", Some(user.as_bytes()), &password, &mut session)?;
        }
        let mut dispatcher = Dispatcher::new(session);
        if let Some(transaction) = transaction {
            dispatcher.resume_transaction(transaction == Transaction::Poisoned);
        }
        Ok(dispatcher)
    }

    /// Returns the replies to the complete commands in `input`.
    pub(super) fn answer(&mut self, input: &mut Input) -> (BytesMut, Next) {
        let mut replies = BytesMut::new();
        loop {
            let words = match input.next(self.is_trusted(), &self.frontend.config.limits) {
                Ok(Some(words)) => words,
                Ok(None) => return (replies, Next::Read),
                Err(error) => {
                    self.reply(CommandError::other(format!("Protocol error: {error}")).into(), &mut replies);
                    return (replies, Next::Close);
                }
            };
            let name = words[0].clone();
            let resolved = self.settings.renames.resolve(words);
            let is_last = resolved.as_ref().is_ok_and(|call| call.command.name == "quit") || is_http(&name);
            let reply = match resolved {
                Ok(mut call) if concerns_connection(call.command) => match self.run(&call) {
                    Ok(Some(reply)) => reply,
                    Ok(None) => {
                        // The node resolves the command again, by the name that the client has sent.
                        call.words[0] = name;
                        input.put_back(call.words);
                        return (replies, Next::AwaitNode(call.command.name));
                    }
                    Err(error) => error.into(),
                },
                refused => {
                    self.state.transaction = self.state.transaction.and(Some(Transaction::Poisoned));
                    refused.err().unwrap_or_else(|| self.loading_error()).into()
                }
            };
            self.reply(reply, &mut replies);
            if is_last {
                return (replies, Next::Close);
            }
        }
    }

    /// Only a trusted client learns what the node is waiting for.
    pub(super) fn loading_error(&self) -> CommandError {
        let reason = if self.is_trusted() { self.frontend.reception.waits_for() } else { SEE_LOG.into() };
        let message = format!("LOADING the node does not serve yet: {reason}. Try another one, or again in a moment");
        CommandError::Coded(message.into())
    }

    fn reply(&mut self, reply: Reply, replies: &mut BytesMut) {
        match self.state.muted_replies {
            0 => reply.encode(self.state.protocol, replies),
            _ => self.state.muted_replies -= 1,
        }
    }

    /// `None` if only the node can answer.
    fn run(&mut self, call: &Call) -> CommandResult<Option<Reply>> {
        // The client may have the certificate of a user.
        if call.command.access != Access::Open && !self.is_trusted() {
            return Ok(None);
        }
        // The node refuses the command, and records that.
        let databases = DatabaseChoice { selected: self.state.database, count: self.frontend.config.resp.databases };
        if self.rules().is_some_and(|user| check_rules(call, &user.permissions, databases).is_err()) {
            return Ok(None);
        }
        let arguments = &mut call.arguments();
        let state = &mut self.state;
        match (call.command.name, state.transaction) {
            ("quit", _) | ("unwatch", None) => {}
            ("reset", _) => {
                *state = State::default();
                return Ok(Some(Reply::status("RESET")));
            }
            ("multi", None) => state.transaction = Some(Transaction::Empty),
            ("multi", Some(_)) => return Err(CommandError::other("MULTI calls can not be nested")),
            ("discard", None) => return Err(CommandError::other("DISCARD without MULTI")),
            ("discard", Some(_)) => state.transaction = None,
            ("exec", _) => {
                return match state.transaction.take() {
                    None => Err(CommandError::other("EXEC without MULTI")),
                    Some(Transaction::Empty) => Ok(Some(Reply::Array(vec![]))),
                    Some(Transaction::Poisoned) => Err(CommandError::Coded(POISONED.into())),
                };
            }
            ("auth", None) => {
                let is_accepted = match arguments.rest() {
                    [password] => self.log_in(DEFAULT_USER.as_bytes(), password),
                    [user, password] => self.log_in(user, password),
                    _ => return Err(CommandError::Syntax),
                };
                return Ok(is_accepted.then_some(Reply::OK));
            }
            ("hello", None) => return self.hello(arguments),
            ("select", None) => state.database = parse_database_below(arguments, self.frontend.config.resp.databases)?,
            ("client|id", None) => return Ok(self.client_id().map(|id| Reply::Integer(id.cast_signed()))),
            ("client|getname", None) => {
                return Ok(Some(Reply::maybe((!state.name.is_empty()).then(|| state.name.clone()))));
            }
            ("client|setname", None) => state.name = parse_name(arguments)?,
            ("client|setinfo", None) => set_library(arguments, &mut self.library),
            ("client|no-evict", None) => _ = parse_switch(arguments)?,
            ("client|no-touch", None) => state.no_touch = parse_switch(arguments)?,
            ("client|reply", None) => state.muted_replies = parse_muted_replies(arguments, state.muted_replies)?,
            _ => return Ok(None),
        }
        Ok(Some(Reply::OK))
    }

    fn hello(&mut self, arguments: &mut Arguments) -> CommandResult<Option<Reply>> {
        let protocol = parse_protocol(arguments)?.unwrap_or(self.state.protocol);
        let HelloOptions { credentials, name } = HelloOptions::parse(arguments)?;
        let is_accepted = match credentials {
            Some((user, password)) => self.log_in(&user, &password),
            None => self.is_trusted(),
        };
        let Some(id) = self.client_id().filter(|_| is_accepted) else { return Ok(None) };
        self.state.protocol = protocol;
        if let Some(name) = name {
            self.state.name = name;
        }
        Ok(Some(hello_reply(protocol, id, self.frontend.config.resp.is_cluster_mode())))
    }

    /// Accepts only the passwords of the configuration. Any other may be that of a user who is not known yet.
    fn log_in(&mut self, user: &[u8], password: &[u8]) -> bool {
        let login = Login::of(user, password);
        let is_accepted = match (self.settings.users.get(&login.user), &self.frontend.config.resp.password) {
            (Some(user), _) => user.is_on && user.passwords.accept(&login.secret.digest()),
            (None, Some(expected)) => {
                !self.requires_user && login.user == DEFAULT_USER && is_password(expected, password)
            }
            (None, None) => false,
        };
        if is_accepted {
            self.state.login = Some((login.user, password.into()));
        }
        is_accepted
    }

    /// Those that the configuration gives the client's user.
    fn rules(&self) -> Option<&AclUser> {
        self.settings.users.get(self.state.login.as_ref().map_or(DEFAULT_USER, |(user, _)| user))
    }

    fn is_trusted(&self) -> bool {
        match self.rules() {
            _ if self.state.login.is_some() => true,
            Some(default) => default.is_on && default.passwords == Passwords::Any,
            None => !self.requires_user && self.frontend.config.resp.password.is_none(),
        }
    }

    /// `None` until a joining node has an ID.
    fn client_id(&self) -> Option<u64> {
        self.frontend.reception.me().node.map(|node| client_id(self.id, node))
    }
}

/// Whether the command may set or show the state of its connection.
fn concerns_connection(command: &Command) -> bool {
    matches!(command.handler, Handler::Session(_) | Handler::Control(_)) && !command.inherits(Flag::FindsNodes)
}
