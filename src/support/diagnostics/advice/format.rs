//! Counts, durations and shell arguments as text.

use std::fmt::Display;

const BUCKETS_NAMED_MAX: usize = 5;
const DAY_S: i64 = 86_400;
/// A certificate is reported this many days before it expires.
const SOON_DAYS: i64 = 60;

/// Whether `character` is a control character, a Unicode line separator or a bidirectional override.
pub fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{2028}' | '\u{2029}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Quotes a shell argument if necessary. Use it for every argument of a suggested command.
pub fn quoted(argument: impl AsRef<[u8]>) -> String {
    let argument = argument.as_ref();
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_./:,@%+".contains(byte);
    match std::str::from_utf8(argument) {
        Ok(text) if !text.is_empty() && argument.iter().all(is_plain) => text.into(),
        Ok(text) if !text.contains(is_control) => format!("'{}'", text.replace('\'', r"'\''")),
        _ => format!("$'{}'", argument.escape_ascii()),
    }
}

/// Formats a number with a regular noun, such as `1 key` or `2 keys`.
pub fn count(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    format!("{number} {noun}{}", if number == "1" { "" } else { "s" })
}

pub fn join<T: Display>(items: impl IntoIterator<Item = T>, separator: &str) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(separator)
}

/// Such as `bucket a` or `buckets a, b, c, d, e and 2 more`.
pub fn name_buckets(names: &[String]) -> String {
    let (named, others) = names.split_at(names.len().min(BUCKETS_NAMED_MAX));
    let list = join(named.iter().map(|name| name.escape_debug()), ", ");
    match (named.len(), others.len()) {
        (1, _) => format!("bucket {list}"),
        (_, 0) => format!("buckets {list}"),
        (_, more) => format!("buckets {list} and {more} more"),
    }
}

pub fn micros(us: u64) -> String {
    match us {
        0..1_000 => format!("{us} µs"),
        1_000..1_000_000 => format!("{:.1} ms", us as f64 / 1e3),
        _ => format!("{:.1} s", us as f64 / 1e6),
    }
}

pub fn millis(ms: u64) -> String {
    if ms < 60_000 { micros(ms * 1_000) } else { uptime(ms / 1_000) }
}

/// Formats seconds in the two largest units that apply, such as `1h 2m`.
pub fn uptime(seconds: u64) -> String {
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3600 % 24, seconds / 60 % 60);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds}s"),
        (0, 0, _) => format!("{minutes}m {}s", seconds % 60),
        (0, _, _) => format!("{hours}h {minutes}m"),
        _ => format!("{days}d {hours}h"),
    }
}

/// Completes "the certificate ..." if it expires soon.
pub fn expiry(left_s: i64) -> Option<String> {
    match left_s.div_euclid(DAY_S) {
        ..0 => Some("has expired".into()),
        0 | 1 => Some(format!("expires in {}", uptime(left_s as u64))),
        days @ 2..SOON_DAYS => Some(format!("expires in {days} days")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_is_reported_sixty_days_ahead() {
        let shown = [60 * DAY_S + 1, 60 * DAY_S - 1, 7200, -1].map(|left_s| expiry(left_s).unwrap_or_default());
        assert_eq!(shown, ["", "expires in 59 days", "expires in 2h 0m", "has expired"]);
    }
}
