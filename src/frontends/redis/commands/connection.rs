//! Commands about the connection itself.

use std::sync::Arc;

use bytes::Bytes;
use kv_core::access::{Denied, Need, Right};
use kv_resp::{Protocol, Reply};
use kv_wire::access::Login;
use kv_wire::peer::ClientFilter;

use super::task::{Scope, Task};
use crate::arguments::{Arguments, Keyword, parse_integer};
use crate::error::{CommandError, CommandResult, QUOTE_BYTES_MAX, needs_one_order, quote};
use crate::session::Session;
use crate::store::bucket_of;
use crate::store::connections::Inbox;
use crate::store::profile::DEFAULT_USER;

pub fn ping(arguments: &mut Arguments, _now_ms: u64) -> CommandResult {
    match arguments.rest() {
        [] => Ok(Reply::status("PONG")),
        [message] => Ok(Reply::Bulk(message.clone())),
        _ => Err(CommandError::Arity(arguments.command())),
    }
}

pub fn echo(arguments: &mut Arguments, _now_ms: u64) -> CommandResult {
    Ok(Reply::Bulk(arguments.bytes()?.clone()))
}

#[derive(Default)]
pub struct HelloOptions {
    pub credentials: Option<(Bytes, Bytes)>,
    pub name: Option<Bytes>,
}

impl HelloOptions {
    pub fn parse(arguments: &mut Arguments) -> CommandResult<HelloOptions> {
        let mut options = HelloOptions::default();
        while let Some(option) = arguments.optional() {
            match (&*Keyword::new(option), arguments.rest().len()) {
                ("AUTH", 2..) => options.credentials = Some((arguments.bytes()?.clone(), arguments.bytes()?.clone())),
                ("SETNAME", 1..) => options.name = Some(parse_name(arguments)?),
                _ => {
                    let option = quote(option, QUOTE_BYTES_MAX);
                    return Err(CommandError::other(format!("Syntax error in HELLO option '{option}'")));
                }
            }
        }
        Ok(options)
    }
}

/// The credentials of a well-formed `AUTH` or `HELLO`.
pub fn login_of(command: &str, mut arguments: Arguments) -> Option<Login> {
    match (command, arguments.rest()) {
        ("auth", [password]) => Some(Login::of(DEFAULT_USER.as_bytes(), password)),
        ("auth", [user, password]) => Some(Login::of(user, password)),
        ("hello", _) => {
            let _version = arguments.optional()?;
            let (user, password) = HelloOptions::parse(&mut arguments).ok()?.credentials?;
            Some(Login::of(&user, &password))
        }
        _ => None,
    }
}

pub fn parse_protocol(arguments: &mut Arguments) -> CommandResult<Option<Protocol>> {
    match arguments.optional().map(|version| parse_integer(version)) {
        None => Ok(None),
        Some(Ok(2)) => Ok(Some(Protocol::Resp2)),
        Some(Ok(3)) => Ok(Some(Protocol::Resp3)),
        Some(Ok(_)) => Err(CommandError::Coded("NOPROTO unsupported protocol version".into())),
        Some(Err(_)) => Err(CommandError::other("Protocol version is not an integer or out of range")),
    }
}

pub fn hello(arguments: &mut Arguments, session: &mut Session) -> CommandResult {
    let protocol = parse_protocol(arguments)?.unwrap_or(session.protocol);
    let HelloOptions { credentials, name } = HelloOptions::parse(arguments)?;
    let name = name.unwrap_or_else(|| session.name.clone());
    if let Some((user, password)) = credentials {
        log_in("hello", Some(&user), &password, session)?;
    }
    // A client that may stay anonymous is not logged in yet, because `AUTH` may follow.
    if !session.is_trusted() || !session.caller().is_stranger() {
        session.ensure_logged_in()?;
        session.caller().may(Need::Login)?;
    }
    (session.protocol, session.name) = (protocol, name);
    Ok(hello_reply(protocol, session.client_id(), session.node().redis.discovery.is_cluster_mode()))
}

pub fn hello_reply(protocol: Protocol, client_id: u64, is_cluster_mode: bool) -> Reply {
    Reply::map([
        // redis-py enables its cache only for this name.
        ("server", Reply::text("redis")),
        ("version", Reply::text(super::server::REDIS_VERSION)),
        ("proto", Reply::Integer(protocol as i64)),
        ("id", Reply::Integer(client_id.cast_signed())),
        ("mode", Reply::text(super::server::mode(is_cluster_mode))),
        ("role", Reply::text("master")),
        ("modules", super::server::modules()),
    ])
}

pub fn auth(arguments: &mut Arguments, session: &mut Session) -> CommandResult {
    match arguments.rest() {
        [password] => log_in("auth", None, password, session)?,
        [user, password] => log_in("auth", Some(user), password, session)?,
        _ => return Err(CommandError::Syntax),
    }
    Ok(Reply::OK)
}

/// After a failure the session keeps its user.
pub fn log_in(command: &str, user: Option<&[u8]>, password: &[u8], session: &mut Session) -> CommandResult<()> {
    let login = Login::of(user.unwrap_or(DEFAULT_USER.as_bytes()), password);
    let result = if session.caller().requires_user() || login.user != DEFAULT_USER {
        session.log_in(Some(&login)).map_err(CommandError::from)
    } else {
        log_in_as_default(&login, password, user.is_some(), session)
    };
    if let Err(CommandError::Denied(_)) = result {
        session.client.log_failed_login(command, &login.user);
    }
    result
}

/// On a port that needs no user, the default user is the anonymous one, unless `kv-cli user` has created it.
fn log_in_as_default(login: &Login, password: &[u8], is_named: bool, session: &mut Session) -> CommandResult<()> {
    let users = session.users.current().clone();
    let guard = session.node().guard.clone();
    // The digest replaces invalid UTF-8, so several passwords would match.
    if str::from_utf8(password).is_ok() && guard.accepts_default_password(&login.secret) {
        return Ok(session.log_in(None)?);
    }
    if users.by_name.contains_key(DEFAULT_USER) && !users.acl_users().contains_key(DEFAULT_USER) {
        return Ok(session.log_in(Some(login))?);
    }
    match guard.is_default_open(&users) {
        false => Err(session.caller().refuse(Some(DEFAULT_USER), Denied::WrongSecret).into()),
        true if is_named => Ok(session.log_in(None)?),
        true => Err(CommandError::other(
            "AUTH <password> called without any password configured for the default user. Are you sure your \
             configuration is correct?",
        )),
    }
}

/// Compares every byte, so that timing does not reveal how much of the password is right.
pub fn is_password(expected: &str, given: &[u8]) -> bool {
    let difference = expected.bytes().zip(given).fold(0, |difference, (a, b)| difference | (a ^ b));
    difference == 0 && expected.len() == given.len()
}

pub fn whoami(_: &mut Arguments, session: &mut Session) -> CommandResult {
    Ok(Reply::text(session.caller().name().unwrap_or(DEFAULT_USER)))
}

pub fn select(arguments: &mut Arguments, session: &mut Session) -> CommandResult {
    let database = parse_database(arguments, session)?;
    if session
        .tracking
        .as_ref()
        .is_some_and(|tracking| tracking.feeds.iter().all(|feed| feed.bucket != bucket_of(session.node(), database)))
    {
        return Err(needs_one_order("client-side caching", &bucket_of(session.node(), database)));
    }
    session.select(database);
    Ok(Reply::OK)
}

pub(super) fn parse_database(arguments: &mut Arguments, session: &Session) -> CommandResult<u32> {
    parse_database_below(arguments, session.node().config.node.resp.databases)
}

pub fn parse_database_below(arguments: &mut Arguments, count: u32) -> CommandResult<u32> {
    let index = i32::try_from(arguments.integer()?).map_err(|_| {
        CommandError::other(format!("value is out of range, value must between {} and {}", i32::MIN, i32::MAX))
    })?;
    let index = u32::try_from(index).ok().filter(|index| *index < count);
    index.ok_or_else(|| CommandError::other(format!("DB index is out of range: there are {count} (resp.databases)")))
}

pub fn client_id(_: &mut Arguments, session: &mut Session) -> CommandResult {
    Ok(Reply::Integer(session.client_id().cast_signed()))
}

pub fn client_getname(_: &mut Arguments, session: &mut Session) -> CommandResult {
    Ok(Reply::maybe(Some(session.name.clone()).filter(|name| !name.is_empty())))
}

pub fn client_setname(arguments: &mut Arguments, session: &mut Session) -> CommandResult {
    session.name = parse_name(arguments)?;
    Ok(Reply::OK)
}

pub fn client_setinfo(arguments: &mut Arguments, session: &mut Session) -> CommandResult {
    set_library(arguments, &mut session.library);
    Ok(Reply::OK)
}

/// Ignores unknown attributes and invalid values, so that no library fails to connect.
pub fn set_library(arguments: &mut Arguments, library: &mut [Bytes; 2]) {
    match (arguments.keyword().as_deref(), parse_name(arguments)) {
        (Some("LIB-NAME"), Ok(name)) => library[0] = name,
        (Some("LIB-VER"), Ok(version)) => library[1] = version,
        _ => {}
    }
}

pub fn monitor(_: &mut Arguments, session: &mut Session) -> CommandResult {
    session.is_monitor = true;
    Ok(Reply::OK)
}

pub fn parse_switch(arguments: &mut Arguments) -> CommandResult<bool> {
    match arguments.keyword().as_deref() {
        Some(mode @ ("ON" | "OFF")) => Ok(mode == "ON"),
        _ => Err(CommandError::Syntax),
    }
}

pub fn client_no_evict(arguments: &mut Arguments, _: &mut Session) -> CommandResult {
    parse_switch(arguments).map(|_| Reply::OK)
}

pub fn client_no_touch(arguments: &mut Arguments, session: &mut Session) -> CommandResult {
    session.set_no_touch(parse_switch(arguments)?);
    Ok(Reply::OK)
}

/// The only capability, `redirect`, concerns replicas that refuse writes.
pub fn client_capa(_: &mut Arguments, _: &mut Session) -> CommandResult {
    Ok(Reply::OK)
}

pub fn client_import_source(arguments: &mut Arguments, _: &mut Session) -> CommandResult {
    if parse_switch(arguments)? { Err(CommandError::other("Server is not in import mode")) } else { Ok(Reply::OK) }
}

pub fn client_reply(arguments: &mut Arguments, session: &mut Session) -> CommandResult {
    session.muted_replies = parse_muted_replies(arguments, session.muted_replies)?;
    Ok(Reply::OK)
}

/// The new value of [`Session::muted_replies`].
pub fn parse_muted_replies(arguments: &mut Arguments, current: u64) -> CommandResult<u64> {
    match arguments.keyword().as_deref() {
        Some("ON") => Ok(0),
        Some("SKIP") => Ok(current.max(2)),
        Some("OFF") => Ok(u64::MAX),
        _ => Err(CommandError::Syntax),
    }
}

pub fn client_unblock(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let id = arguments.bytes()?;
    let reply = match (arguments.keyword().as_deref(), arguments.rest()) {
        (None | Some("TIMEOUT"), []) => Reply::NullArray,
        (Some("ERROR"), []) => Reply::Error("UNBLOCKED client unblocked via CLIENT UNBLOCK".into()),
        (_, []) => return Err(CommandError::other("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        _ => return Err(arguments.subcommand_error()),
    };
    let target = find_connection(parse_integer(id)?.cast_unsigned(), session)?;
    Ok(Task::new(Scope::AfterKeys, async move {
        let Some(inbox) = target else { return Ok(Reply::Integer(0)) };
        Ok(Reply::Integer(inbox.unblock(reply).await.into()))
    }))
}

/// A connection to this node. One of another user needs the admin permission.
pub(super) fn find_connection(id: u64, session: &Session) -> CommandResult<Option<Arc<Inbox>>> {
    let found = session.client.channel.shared.connections.get(id);
    let own = [ClientFilter::Owner(session.caller().name().map(str::to_owned))];
    if found.as_ref().is_some_and(|inbox| !inbox.matches(&own)) {
        session.caller().may(Need::All(Right::Admin))?;
    }
    Ok(found)
}

pub fn parse_name(arguments: &mut Arguments) -> CommandResult<Bytes> {
    let name = Some(arguments.bytes()?.clone()).filter(|name| name.iter().all(u8::is_ascii_graphic));
    name.ok_or(CommandError::other("Client names cannot contain spaces, newlines or special characters."))
}
