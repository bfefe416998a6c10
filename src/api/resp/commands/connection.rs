//! The connection itself: `PING ECHO HELLO AUTH ACL SELECT CLIENT RESET QUIT`.

use bytes::Bytes;

use super::{Command, Kind, Run};
use crate::api::resp::arguments::Arguments;
use crate::api::resp::deed::Clock;
use crate::api::resp::protocol::{Protocol, Reply};
use crate::api::resp::refusal::Refusal;
use crate::api::resp::session::{Session, bucket_of};
use crate::api::resp::step::Begun;
use crate::core::access::{Denied, Need};
use crate::wire::access::Login;

/// Who is meant where no user is named.
const UNNAMED: &str = "default";

pub const COMMANDS: &[Command] = &[
    Command::new("ping", -1, Kind::Admin, "[message]", Run::Free(ping)),
    Command::new("echo", 2, Kind::Admin, "message", Run::Free(echo)),
    Command::own("hello", -1, Kind::Open, "[2 | 3 [AUTH user password] [SETNAME name]]", hello),
    Command::own("auth", -2, Kind::Open, "[user] password", auth)
        .note("a user and its secret; without a name `default`"),
    Command::own("acl", -2, Kind::Admin, "WHOAMI", acl).note("users are changed by `kv-cli user`"),
    Command::own("select", 2, Kind::Admin, "database", select)
        .note("each database is a bucket: 0 is `default`, 1 is `db1`"),
    Command::own(
        "client",
        -2,
        Kind::Admin,
        "ID | GETNAME | SETNAME name | SETINFO attribute value | INFO | LIST | NO-EVICT mode | NO-TOUCH mode",
        client,
    )
    .note("`LIST` shows this connection"),
    Command::own("reset", 1, Kind::Open, "", reset),
    Command::own("quit", -1, Kind::Open, "", quit),
];

fn ping(arguments: &mut Arguments, _: Clock) -> Result<Reply, Refusal> {
    let reply = if arguments.is_empty() { Reply::status("PONG") } else { Reply::Bulk(arguments.bytes()?) };
    arguments.end()?;
    Ok(reply)
}

fn echo(arguments: &mut Arguments, _: Clock) -> Result<Reply, Refusal> {
    Ok(Reply::Bulk(arguments.bytes()?))
}

fn hello(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let protocol = match arguments.option().as_deref() {
        None => session.protocol,
        Some("2") => Protocol::Resp2,
        Some("3") => Protocol::Resp3,
        Some(_) => return Err(Refusal::Protocol),
    };
    let mut name = None;
    while let Some(option) = arguments.option() {
        match option.as_str() {
            "AUTH" => log_in(Some(arguments.bytes()?), &arguments.bytes()?, session)?,
            "SETNAME" => name = Some(name_of(arguments)?),
            _ => return Err(Refusal::Syntax),
        }
    }
    if !session.is_trusted() || !session.caller.is_stranger() {
        session.enter()?;
        session.caller.may(Need::Login)?;
    }
    session.protocol = protocol;
    session.name = name.unwrap_or(std::mem::take(&mut session.name));
    let id = i64::try_from(session.id).unwrap_or(i64::MAX);
    let told = vec![
        ("server", Reply::text("kv")),
        ("version", Reply::text(env!("CARGO_PKG_VERSION"))),
        ("proto", Reply::Integer(protocol as i64)),
        ("id", Reply::Integer(id)),
        ("mode", Reply::text("standalone")),
        ("role", Reply::text("master")),
        ("modules", Reply::Array(vec![])),
    ];
    Ok(Reply::map(told).into())
}

fn auth(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let user = if arguments.len() > 1 { Some(arguments.bytes()?) } else { None };
    let password = arguments.bytes()?;
    arguments.end()?;
    log_in(user, &password, session)?;
    Ok(Reply::OK.into())
}

fn log_in(user: Option<Bytes>, password: &[u8], session: &mut Session) -> Result<(), Refusal> {
    let (login, config) =
        (Login::of(user.as_deref().unwrap_or(UNNAMED.as_bytes()), password), &session.node.config.node);
    // Looks at every byte, so that the time that it takes tells nothing.
    let is_right = |right: &str| {
        let differs = right.bytes().zip(password).fold(0, |differs, (one, other)| differs | (one ^ other));
        differs == 0 && right.len() == password.len()
    };
    match &config.resp.password {
        _ if config.is_locked() || login.user != UNNAMED => Ok(session.log_in(Some(&login))?),
        Some(right) if is_right(right) => Ok(session.log_in(None)?),
        _ if session.node.guard.knows(UNNAMED) => Ok(session.log_in(Some(&login))?),
        Some(_) => Err(session.caller.refuse(Some(UNNAMED), Denied::WrongSecret).into()),
        None if user.is_some() => Ok(()),
        // A client that is configured with a password believes to be protected by it.
        None => Err(Refusal::Other(
            "AUTH <password> called without any password configured for the default user. Are you sure your \
             configuration is correct?"
                .into(),
        )),
    }
}

fn acl(arguments: &mut Arguments, session: &mut Session) -> Begun {
    if arguments.option().as_deref() != Some("WHOAMI") {
        return Err(Refusal::Other("only ACL WHOAMI is there: users are shown and changed by `kv-cli user`".into()));
    }
    Ok(Reply::text(session.caller.name().unwrap_or(UNNAMED).to_string()).into())
}

fn select(arguments: &mut Arguments, session: &mut Session) -> Begun {
    session.database = database(arguments, session)?;
    session.bucket = bucket_of(session.database);
    Ok(Reply::OK.into())
}

/// The number of a database that there is.
pub fn database(arguments: &mut Arguments, session: &Session) -> Result<u32, Refusal> {
    let (number, count): (i64, _) = (arguments.number()?, session.node.config.node.resp.databases);
    let number = u32::try_from(number).ok().filter(|number| *number < count);
    number.ok_or_else(|| Refusal::Other(format!("DB index is out of range: there are {count} (resp.databases)")))
}

fn client(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let subcommand = arguments.option().unwrap_or_default();
    let reply = match subcommand.as_str() {
        "ID" => Reply::Integer(i64::try_from(session.id).unwrap_or(i64::MAX)),
        "GETNAME" => Reply::maybe(Some(session.name.clone()).filter(|name| !name.is_empty())),
        "SETNAME" => {
            session.name = name_of(arguments)?;
            Reply::OK
        }
        "INFO" | "LIST" => {
            let Session { id, database, protocol, .. } = session;
            let (from, name) = (session.caller.from(), String::from_utf8_lossy(&session.name));
            Reply::Text(format!("id={id} addr={from} name={name} db={database} resp={}\n", *protocol as u8))
        }
        // What libraries say of themselves is not kept, and nothing here is evicted.
        "SETINFO" | "NO-EVICT" | "NO-TOUCH" => Reply::OK,
        _ => return Err(Refusal::UnknownSubcommand { command: "client", subcommand }),
    };
    Ok(reply.into())
}

fn name_of(arguments: &mut Arguments) -> Result<Bytes, Refusal> {
    let wrong = "Client names cannot contain spaces, newlines or special characters.";
    let name = arguments.bytes()?;
    if name.iter().all(u8::is_ascii_graphic) { Ok(name) } else { Err(Refusal::Other(wrong.into())) }
}

fn reset(_: &mut Arguments, session: &mut Session) -> Begun {
    session.reset();
    Ok(Reply::status("RESET").into())
}

fn quit(_: &mut Arguments, session: &mut Session) -> Begun {
    session.is_leaving = true;
    Ok(Reply::OK.into())
}
