//! How long keys live: `TTL PTTL EXPIRETIME PEXPIRETIME EXPIRE PEXPIRE EXPIREAT PEXPIREAT PERSIST`; and `TYPE`.

use super::strings::done;
use super::{Command, Kind};
use crate::api::resp::arguments::Arguments;
use crate::api::resp::deed::{Clock, Deed};
use crate::api::resp::protocol::Reply;
use crate::api::resp::refusal::Refusal;
use crate::core::request::{Change, Lifetime};

pub const COMMANDS: &[Command] = &[
    Command::key("type", 2, Kind::Read, "key", type_of).note("`string` or `none`"),
    Command::key("ttl", 2, Kind::Read, "key", ttl),
    Command::key("pttl", 2, Kind::Read, "key", ttl),
    Command::key("expiretime", 2, Kind::Read, "key", ttl),
    Command::key("pexpiretime", 2, Kind::Read, "key", ttl),
    Command::key("expire", -3, Kind::Edit, "key seconds [NX | XX | GT | LT]", expire),
    Command::key("pexpire", -3, Kind::Edit, "key milliseconds [NX | XX | GT | LT]", expire),
    Command::key("expireat", -3, Kind::Edit, "key time [NX | XX | GT | LT]", expire),
    Command::key("pexpireat", -3, Kind::Edit, "key time [NX | XX | GT | LT]", expire),
    Command::key("persist", 2, Kind::Edit, "key", persist),
];

fn type_of(_: &mut Arguments, _: Clock) -> Result<Deed, Refusal> {
    Ok(Deed::look(|seen| Reply::status(if seen.value.is_some() { "string" } else { "none" })))
}

/// -1 if it lives for ever, -2 if it is not there.
fn ttl(arguments: &mut Arguments, _: Clock) -> Result<Deed, Refusal> {
    let command = arguments.command();
    let (in_seconds, is_time) = (!command.starts_with('p'), command.ends_with("time"));
    Ok(Deed::look(move |seen| {
        let Some(expires_ms) = seen.expires_ms.filter(|_| seen.value.is_some()) else {
            return Reply::Integer(if seen.value.is_some() { -1 } else { -2 });
        };
        let ms = if is_time { expires_ms } else { expires_ms.saturating_sub(seen.now_ms) } as usize;
        Reply::count(if in_seconds { ms.saturating_add(500) / 1000 } else { ms })
    }))
}

/// A time that is over deletes the key.
fn expire(arguments: &mut Arguments, clock: Clock) -> Result<Deed, Refusal> {
    let command = arguments.command();
    let (unit_ms, is_at) = (if command.starts_with('p') { 1 } else { 1000 }, command.ends_with("at"));
    let (wrong, now_ms) = (|| Refusal::ExpireTime(command), clock());
    let time_ms = arguments.number::<i64>()?.checked_mul(unit_ms).ok_or_else(wrong)?;
    let then_ms = if is_at { time_ms } else { time_ms.checked_add(now_ms as i64).ok_or_else(wrong)? };
    let then_ms = u64::try_from(then_ms).unwrap_or(0);
    let lifetime = Lifetime::Ms(then_ms.saturating_sub(now_ms));
    let only = Only::parse(arguments)?;
    if only == Only::default() {
        return Ok(Deed::change(Change::Expire { lifetime }, done));
    }
    Ok(Deed::judge(move |seen| {
        let allows = seen.value.is_some() && only.allows(seen.expires_ms, then_ms);
        Ok((allows.then_some(Change::Expire { lifetime }), Reply::Integer(allows.into())))
    }))
}

fn persist(_: &mut Arguments, _: Clock) -> Result<Deed, Refusal> {
    Ok(Deed::change(Change::Expire { lifetime: Lifetime::Unlimited }, done))
}

/// Which values get another lifetime. One that lives for ever lives longer than any other.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Only {
    /// `NX`: those that live for ever.
    forever: bool,
    /// `XX`: those that do not.
    limited: bool,
    /// `GT`: those that live longer then.
    longer: bool,
    /// `LT`: those that live shorter then.
    shorter: bool,
}

impl Only {
    fn parse(arguments: &mut Arguments) -> Result<Only, Refusal> {
        let mut only = Only::default();
        while let Some(option) = arguments.option() {
            match option.as_str() {
                "NX" => only.forever = true,
                "XX" => only.limited = true,
                "GT" => only.longer = true,
                "LT" => only.shorter = true,
                _ => return Err(Refusal::Other(format!("Unsupported option {option}"))),
            }
        }
        if only.forever && (only.limited || only.longer || only.shorter) {
            let reason = "NX and XX, GT or LT options at the same time are not compatible";
            return Err(Refusal::Other(reason.into()));
        }
        if only.longer && only.shorter {
            return Err(Refusal::Other("GT and LT options at the same time are not compatible".into()));
        }
        Ok(only)
    }

    fn allows(self, expires_ms: Option<u64>, then_ms: u64) -> bool {
        let refused = (self.forever && expires_ms.is_some())
            || (self.limited && expires_ms.is_none())
            || (self.longer && expires_ms.is_none_or(|at| then_ms <= at))
            || (self.shorter && expires_ms.is_some_and(|at| then_ms >= at));
        !refused
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn parsed(options: &str) -> Result<Only, Refusal> {
        let words: Vec<Bytes> = options.split_whitespace().map(|word| Bytes::from(word.to_string())).collect();
        Only::parse(&mut Arguments::new("expire", &words))
    }

    /// Of a value that lives for ever, and of one that lives until 100: whether it may live until 50, and until 150.
    #[test]
    fn lifetimes_are_compared_as_in_redis() {
        for (options, forever, limited) in [
            ("", [true, true], [true, true]),
            ("nx", [true, true], [false, false]),
            ("XX", [false, false], [true, true]),
            ("gt", [false, false], [false, true]),
            ("LT", [true, true], [true, false]),
            ("xx lt", [false, false], [true, false]),
            ("XX GT", [false, false], [false, true]),
        ] {
            let only = parsed(options).unwrap();
            assert_eq!([50, 150].map(|then| only.allows(None, then)), forever, "{options}");
            assert_eq!([50, 150].map(|then| only.allows(Some(100), then)), limited, "{options}");
        }
        assert!(!parsed("gt").unwrap().allows(Some(100), 100) && !parsed("lt").unwrap().allows(Some(100), 100));
        for wrong in ["nx xx", "nx gt", "lt nx", "gt lt", "soon"] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }
}
