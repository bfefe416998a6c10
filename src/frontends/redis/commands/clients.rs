//! `CLIENT LIST` and `CLIENT KILL`. They cover all nodes, because applications treat the cluster as one server.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_core::access::{Need, Right};
use kv_core::id::NodeId;
use kv_resp::Reply;
use kv_wire::peer::{ClientFilter, ClientQuery};

use super::task::{Scope, Task};
use crate::arguments::{Arguments, Keyword, parse_integer, weight};
use crate::error::{CommandError, CommandResult, QUOTE_BYTES_MAX, quote};
use crate::session::Session;

const NOBODY: ClientFilter = ClientFilter::Ids(BTreeSet::new());
const FILTERS_MAX: usize = 16;
const ARGUMENT_BYTES_MAX: usize = 1 << 20;

pub fn info(_: &mut Arguments, session: &mut Session) -> CommandResult {
    let channel = &session.client.channel;
    Ok(Reply::Text(channel.inbox.describe(&channel.shared.statistics)))
}

pub fn list(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    check_size(arguments)?;
    let mut filters = if arguments.rest().len() > 1 && arguments.skip_keyword("ID") {
        let ids = arguments.rest().iter().map(|id| parse_integer(id).map(i64::cast_unsigned));
        vec![ClientFilter::Ids(ids.collect::<Result<_, _>>().map_err(|_| CommandError::other("Invalid client ID"))?)]
    } else {
        parse_filters(arguments)?.0
    };
    restrict(&mut filters, session, Need::Progress)?;
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        let found = client.node().query_clients(client.channel.arbiter, ClientQuery { filters, kills: false }).await;
        Ok(Reply::Text(found.lines))
    }))
}

pub fn kill(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    check_size(arguments)?;
    let (words, is_old_form) = (arguments.rest(), arguments.rest().len() == 1);
    let (mut filters, skips_self) =
        if is_old_form { (vec![parse_filter("ADDR", &words[0])?], false) } else { parse_filters(arguments)? };
    restrict(&mut filters, session, Need::All(Right::Admin))?;
    let (client, description) = (session.client.clone(), quote(&words.join(&b' '), QUOTE_BYTES_MAX).to_string());
    let kills_self = !skips_self && client.channel.inbox.matches(&filters);
    // This connection is closed last, so that it gets the reply.
    filters.push(ClientFilter::Except(client.node().config.node.id, session.client_id()));
    Ok(Task::new(Scope::AfterKeys, async move {
        // Two connections that kill each other must not wait for each other.
        client.channel.inbox.is_settled.send_replace(true);
        let found = client.node().query_clients(client.channel.arbiter, ClientQuery { filters, kills: true }).await;
        client.channel.inbox.is_settled.send_replace(false);
        let count = found.count + usize::from(kills_self && client.channel.inbox.kill());
        if count > 0 {
            client.caller.began(&format!("client kill {description}: {count} closed"));
        }
        match (is_old_form, count) {
            (false, _) => Ok(Reply::count(count)),
            (true, 0) => Err(CommandError::other("No such client")),
            (true, _) => Ok(Reply::OK),
        }
    }))
}

fn check_size(arguments: &Arguments) -> CommandResult<()> {
    let fits = weight(arguments.rest()) <= ARGUMENT_BYTES_MAX;
    fits.then_some(()).ok_or_else(|| CommandError::other(format!("the filters exceed {ARGUMENT_BYTES_MAX} bytes")))
}

/// Without the permission, a user reaches only its own connections.
fn restrict(filters: &mut Vec<ClientFilter>, session: &Session, need: Need) -> CommandResult<()> {
    let caller = session.caller();
    if filters.iter().any(|filter| matches!(filter, ClientFilter::User(user) if Some(&user[..]) != caller.name())) {
        caller.may(need)?;
    }
    filters.extend((!caller.could(need)).then(|| ClientFilter::Owner(caller.name().map(str::to_owned))));
    Ok(())
}

/// Also returns the value of `SKIPME`.
fn parse_filters(arguments: &mut Arguments) -> CommandResult<(Vec<ClientFilter>, bool)> {
    let (mut filters, mut skips_self) = (vec![], true);
    while let Some(name) = arguments.keyword() {
        let value = arguments.optional().filter(|_| filters.len() < FILTERS_MAX).ok_or(CommandError::Syntax)?;
        match (&*name, &*Keyword::new(value)) {
            ("SKIPME", answer @ ("YES" | "NO")) => skips_self = answer == "YES",
            (name, _) => filters.push(parse_filter(name, value)?),
        }
    }
    Ok((filters, skips_self))
}

fn parse_filter(name: &str, value: &Bytes) -> CommandResult<ClientFilter> {
    let text = String::from_utf8_lossy(value);
    let positive = |what: &str| match parse_integer(value) {
        Ok(number @ 1..) => Ok(number.cast_unsigned()),
        _ => Err(CommandError::other(format!("{what} should be greater than 0"))),
    };
    Ok(match (name, &*Keyword::new(value)) {
        ("ID", _) => ClientFilter::Ids([positive("client-id")?].into()),
        ("NODE", _) => positive("node")?.try_into().map_or(NOBODY, |node| ClientFilter::Node(NodeId(node))),
        ("MAXAGE", _) => ClientFilter::AgeMin { seconds: positive("maxage")? },
        ("ADDR", _) => text.parse().map_or(NOBODY, ClientFilter::Address),
        ("LADDR", _) => text.parse().map_or(NOBODY, ClientFilter::LocalAddress),
        ("USER", _) => ClientFilter::User(text.into()),
        ("NAME", _) => ClientFilter::Name(value.clone()),
        ("TYPE", kind @ ("NORMAL" | "PUBSUB")) => ClientFilter::Subscribed(kind == "PUBSUB"),
        ("TYPE", "MASTER" | "REPLICA" | "SLAVE") => NOBODY,
        ("TYPE", _) => {
            return Err(CommandError::other(format!("Unknown client type '{}'", quote(value, QUOTE_BYTES_MAX))));
        }
        _ => return Err(CommandError::Syntax),
    })
}
