//! The commands of client-side caching.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use kv_core::sort::ColdSort;
use kv_resp::Reply;
use kv_transactions::Transactions;
use kv_transactions::state::tracking::FeedPoll;
use rand::RngExt;

use super::connection::find_connection;
use super::pubsub::check_topic;
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult, QUOTE_BYTES_MAX, quote};
use crate::session::Session;
use crate::store::feeds::{Feed, Tracking};

/// The leader compares every written name with each of them.
const PREFIXES_MAX: usize = 64;

pub async fn tracking(mut arguments: Arguments<'_>, session: &mut Session) -> CommandResult {
    let (switch, (mut wanted, broadcasts)) = (arguments.keyword(), parse_options(&mut arguments, session)?);
    match switch.as_deref() {
        Some("ON") => check_modes(&mut wanted, broadcasts, session.tracking.as_deref())?,
        Some("OFF") => {
            session.set_tracking(None);
            return Ok(Reply::OK);
        }
        _ => return Err(CommandError::Syntax),
    }
    session.client.require_transactional("client-side caching")?;
    let (id, receiver) = (session.rng.random(), wanted.redirect.unwrap_or(session.client_id()));
    let poll = FeedPoll {
        id,
        prefixes: wanted.prefixes.clone(),
        skips_own_writes: wanted.skips_own_writes,
        ..FeedPoll::default()
    };
    // The feed of a database that is created later begins by invalidating the client's whole cache.
    Transactions::of(session.node())?.create_database(&session.client.bucket).await?;
    let feeds = session.client.in_transactional_databases().map(|client| Feed::open(client, poll.clone(), receiver));
    wanted.feeds = try_join_all(feeds).await?.into();
    // The new feeds do not know what the connection has read before.
    if session.tracking.is_some()
        && let Some(inbox) = session.client.channel.shared.connections.get(receiver)
    {
        inbox.invalidate(|pending| pending.add(None));
    }
    session.set_tracking(Some((id, Arc::new(wanted))));
    Ok(Reply::OK)
}

/// Also returns whether `BCAST` is among them.
fn parse_options(arguments: &mut Arguments, session: &Session) -> CommandResult<(Tracking, bool)> {
    let (mut wanted, mut broadcasts) = (Tracking::default(), false);
    while let Some(option) = arguments.keyword() {
        match &*option {
            "REDIRECT" if wanted.redirect.is_some() => {
                return Err(CommandError::other("A client can only redirect to a single other client"));
            }
            "REDIRECT" => {
                let id = *wanted.redirect.insert(arguments.integer()?.cast_unsigned());
                find_connection(id, session)?
                    .ok_or(CommandError::other("The client ID you want redirect to does not exist"))?;
            }
            "PREFIX" => {
                check_topic(wanted.prefixes.push_mut(arguments.bytes()?.clone()), &session.client.limits().object)?
            }
            "BCAST" => broadcasts = true,
            "OPTIN" => wanted.opts_in = true,
            "OPTOUT" => wanted.opts_out = true,
            "NOLOOP" => wanted.skips_own_writes = true,
            _ => return Err(CommandError::Syntax),
        }
    }
    Ok((wanted, broadcasts))
}

/// Also adds the current prefixes.
fn check_modes(wanted: &mut Tracking, broadcasts: bool, current: Option<&Tracking>) -> CommandResult<()> {
    let switched = |mode| {
        format!(
            "You can't switch {mode} before disabling tracking for this client, and then re-enabling it with a \
             different mode."
        )
    };
    Err(CommandError::other(if !broadcasts && !wanted.prefixes.is_empty() {
        "PREFIX option requires BCAST mode to be enabled".into()
    } else if current.is_some_and(|current| current.prefixes.is_empty() == broadcasts) {
        switched("BCAST mode on/off")
    } else if broadcasts && (wanted.opts_in || wanted.opts_out) {
        "OPTIN and OPTOUT are not compatible with BCAST".into()
    } else if wanted.opts_in && wanted.opts_out {
        "You can't specify both OPTIN mode and OPTOUT mode".into()
    } else if current.is_some_and(|current| current.opts_in && wanted.opts_out || current.opts_out && wanted.opts_in) {
        switched("OPTIN/OPTOUT mode")
    } else {
        wanted.prefixes.extend((broadcasts && wanted.prefixes.is_empty()).then(Bytes::new));
        return merge_prefixes(&mut wanted.prefixes, current.map_or(&[], |current| &current.prefixes));
    }))
}

/// Adds the current prefixes to the new ones. Unlike in Redis, a prefix may be repeated.
fn merge_prefixes(new: &mut Vec<Bytes>, current: &[Bytes]) -> CommandResult<()> {
    if new.len() + current.len() > PREFIXES_MAX {
        return Err(CommandError::other(format!("a connection can track at most {PREFIXES_MAX} prefixes")));
    }
    for (position, prefix) in new.iter().enumerate() {
        let overlaps = |other: &&Bytes| *other != prefix && (other.starts_with(prefix) || prefix.starts_with(other));
        for (others, kind) in [(current, "an existing"), (&new[position..], "another provided")] {
            if let Some(other) = others.iter().find(overlaps) {
                let [prefix, other] = [prefix, other].map(|text| quote(text, QUOTE_BYTES_MAX));
                return Err(CommandError::other(format!(
                    "Prefix '{prefix}' overlaps with {kind} prefix '{other}'. Prefixes for a single client must not \
                     overlap."
                )));
            }
        }
    }
    new.extend_from_slice(current);
    new.cold_sort();
    new.dedup();
    Ok(())
}

pub fn caching(arguments: &mut Arguments, session: &mut Session) -> CommandResult {
    let tracking = session.tracking.as_ref().ok_or(CommandError::other(
        "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
    ))?;
    let (answer, mode, is_valid) = match arguments.keyword().as_deref() {
        Some("YES") => ("YES", "OPTIN", tracking.opts_in),
        Some("NO") => ("NO", "OPTOUT", tracking.opts_out),
        _ => return Err(CommandError::Syntax),
    };
    if !is_valid {
        return Err(CommandError::other(format!(
            "CLIENT CACHING {answer} is only valid when tracking is enabled in {mode} mode."
        )));
    }
    session.set_caching_exceptions(2);
    Ok(Reply::OK)
}

pub fn get_redirect(_: &mut Arguments, session: &mut Session) -> CommandResult {
    Ok(Reply::Integer(session.tracking.as_ref().map_or(-1, |tracking| tracking.redirect.unwrap_or(0).cast_signed())))
}

pub fn info(arguments: &mut Arguments, session: &mut Session) -> CommandResult {
    let (tracking, has_exception) = (session.tracking.clone().unwrap_or_default(), session.caching_exceptions() > 0);
    let flags = [
        (if session.tracking.is_some() { "on" } else { "off" }, true),
        ("bcast", !tracking.prefixes.is_empty()),
        ("optin", tracking.opts_in),
        ("caching-yes", tracking.opts_in && has_exception),
        ("optout", tracking.opts_out),
        ("caching-no", tracking.opts_out && has_exception),
        ("noloop", tracking.skips_own_writes),
        (
            "broken_redirect",
            tracking.redirect.is_some_and(|id| session.client.channel.shared.connections.get(id).is_none()),
        ),
    ];
    Ok(Reply::map([
        (
            "flags",
            Reply::Set(flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| Reply::text(name)).collect()),
        ),
        ("redirect", get_redirect(arguments, session)?),
        ("prefixes", Reply::Array(tracking.prefixes.iter().cloned().map(Reply::Bulk).collect())),
    ]))
}
