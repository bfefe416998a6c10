//! Values as rows of bits: `SETBIT GETBIT BITCOUNT`.

use super::strings::{part, too_long};
use super::{Command, Kind};
use crate::api::resp::arguments::Arguments;
use crate::api::resp::deed::{Clock, Deed};
use crate::api::resp::protocol::Reply;
use crate::api::resp::refusal::Refusal;

pub const COMMANDS: &[Command] = &[
    Command::key("setbit", 4, Kind::Edit, "key offset value", set),
    Command::key("getbit", 3, Kind::Read, "key offset", get),
    Command::key("bitcount", -2, Kind::Read, "key [start end [BYTE | BIT]]", count),
];

/// The byte of a bit, and its place there.
fn place(arguments: &mut Arguments) -> Result<(usize, u32), Refusal> {
    let wrong = || Refusal::Other("bit offset is not an integer or out of range".into());
    let offset: u32 = arguments.number().map_err(|_| wrong())?;
    Ok(((offset / 8) as usize, 7 - offset % 8))
}

fn set(arguments: &mut Arguments, _: Clock) -> Result<Deed, Refusal> {
    let (byte, bit) = place(arguments)?;
    let wrong = || Refusal::Other("bit is not an integer or out of range".into());
    let wanted: u8 = arguments.number().ok().filter(|wanted| *wanted <= 1).ok_or_else(wrong)?;
    Ok(Deed::judge(move |seen| {
        if byte >= seen.bytes_max {
            return Err(too_long());
        }
        let mut value = seen.value.as_deref().unwrap_or_default().to_vec();
        value.resize(value.len().max(byte + 1), 0);
        let before = value[byte] >> bit & 1;
        value[byte] = value[byte] & !(1 << bit) | wanted << bit;
        Ok((Some(seen.changed(value)), Reply::Integer(before.into())))
    }))
}

fn get(arguments: &mut Arguments, _: Clock) -> Result<Deed, Refusal> {
    let (byte, bit) = place(arguments)?;
    Ok(Deed::look(move |seen| {
        let byte = seen.value.and_then(|value| value.get(byte).copied()).unwrap_or(0);
        Reply::Integer((byte >> bit & 1).into())
    }))
}

fn count(arguments: &mut Arguments, _: Clock) -> Result<Deed, Refusal> {
    let (start, end) = if arguments.is_empty() { (0, -1) } else { (arguments.number()?, arguments.number()?) };
    let in_bits = match arguments.option().as_deref() {
        None | Some("BYTE") => false,
        Some("BIT") => true,
        Some(_) => return Err(Refusal::Syntax),
    };
    Ok(Deed::look(move |seen| {
        let value = seen.value.unwrap_or_default();
        let ones = |bytes: &[u8]| bytes.iter().map(|byte| byte.count_ones() as usize).sum::<usize>();
        Reply::count(match part(value.len() * if in_bits { 8 } else { 1 }, start, end) {
            None => 0,
            Some(range) if !in_bits => ones(&value[range]),
            Some(range) => {
                let before = (value[range.start / 8] & !(0xff >> (range.start % 8))).count_ones() as usize;
                let (last, kept) = ((range.end - 1) / 8, (range.end - 1) % 8 + 1);
                let after = (value[last] & (0xff_u16 >> kept) as u8).count_ones() as usize;
                ones(&value[range.start / 8..=last]) - before - after
            }
        })
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::resp::deed::Seen;
    use bytes::Bytes;

    #[test]
    fn ones_are_counted_between_any_two_bits() {
        let value = b"foobar";
        let bit = |at: usize| usize::from(value[at / 8] >> (7 - at % 8) & 1);
        for start in 0..value.len() * 8 {
            for end in start..value.len() * 8 {
                let words = [start.to_string(), end.to_string(), "bit".into()].map(Bytes::from);
                let Ok(Deed::Look(look)) = count(&mut Arguments::new("bitcount", &words), &|| 0) else { panic!() };
                let value = Some(Bytes::from_static(value));
                let seen = Seen { value, metadata: None, expires_ms: None, now_ms: 0, bytes_max: 100 };
                assert_eq!(look(seen), Reply::count((start..=end).map(bit).sum()), "{start} {end}");
            }
        }
    }
}
