//! Deserializers for the values that a plain Rust type cannot describe. The TOML parser adds the line to their errors.

use std::fmt::Display;
use std::path::PathBuf;

use kv_core::id::NodeId;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use toml::Value;

/// One day. No timeout is longer, so that their sums cannot overflow.
pub(super) const DAY_MS: u64 = 86_400_000;
pub(super) const YEAR_MS: u64 = 365 * DAY_MS;
pub(super) const MIB: u64 = 1 << 20;
pub(super) const TIB: u64 = 1 << 40;
pub(super) const PIB: u64 = 1 << 50;
/// Names and addresses must fit in a handshake frame.
pub(super) const TEXT_BYTES_MAX: usize = 255;

/// A value that `convert` accepts. `expected` describes those values in errors.
pub(super) fn checked<'de, D: Deserializer<'de>, T>(
    from: D,
    expected: impl Display,
    convert: impl FnOnce(&Value) -> Option<T>,
) -> Result<T, D::Error> {
    let value = Value::deserialize(from)?;
    convert(&value).ok_or_else(|| D::Error::custom(format_args!("found {value}, expected {expected}")))
}

/// Like [`checked`], but the string `word` stands for `None`.
pub(super) fn optional<'de, D: Deserializer<'de>, T>(
    from: D,
    word: &str,
    expected: impl Display,
    convert: impl FnOnce(&Value) -> Option<T>,
) -> Result<Option<T>, D::Error> {
    checked(from, format_args!("\"{word}\" or {expected}"), |value| {
        if value.as_str() == Some(word) { Some(None) } else { convert(value).map(Some) }
    })
}

pub(super) fn within<'de, D: Deserializer<'de>, N: TryFrom<u64>, const MIN: u64, const MAX: u64>(
    from: D,
) -> Result<N, D::Error> {
    checked(from, format_args!("a number from {MIN} to {MAX}"), |value| number(value, MIN, MAX))
}

pub(super) fn some_within<'de, D: Deserializer<'de>, N: TryFrom<u64>, const MIN: u64, const MAX: u64>(
    from: D,
) -> Result<Option<N>, D::Error> {
    within::<D, N, MIN, MAX>(from).map(Some)
}

pub(super) fn auto_or_within<'de, D: Deserializer<'de>, N: TryFrom<u64>, const MIN: u64, const MAX: u64>(
    from: D,
) -> Result<Option<N>, D::Error> {
    optional(from, "auto", format_args!("a number from {MIN} to {MAX}"), |value| number(value, MIN, MAX))
}

fn number<N: TryFrom<u64>>(value: &Value, min: u64, max: u64) -> Option<N> {
    let number = u64::try_from(value.as_integer()?).ok().filter(|number| (min..=max).contains(number))?;
    N::try_from(number).ok()
}

/// A timeout or an interval.
pub(super) fn milliseconds<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    within::<D, u64, 1, DAY_MS>(from)
}

pub(super) fn node_id<'de, D: Deserializer<'de>>(from: D) -> Result<NodeId, D::Error> {
    within::<D, u32, 1, { u32::MAX as u64 }>(from).map(NodeId)
}

pub(super) fn text<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    checked(from, "a string of 1 to 255 bytes", short_text)
}

pub(super) fn optional_address<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    optional(from, "none", "host:port, as in \"127.0.0.1:8000\"", short_text)
}

fn short_text(value: &Value) -> Option<String> {
    value.as_str().filter(|text| (1..=TEXT_BYTES_MAX).contains(&text.len())).map(String::from)
}

pub(super) fn path<'de, D: Deserializer<'de>>(from: D) -> Result<PathBuf, D::Error> {
    checked(from, "a path", nonempty_path)
}

pub(super) fn optional_path<'de, D: Deserializer<'de>>(from: D) -> Result<Option<PathBuf>, D::Error> {
    optional(from, "none", "a path", nonempty_path)
}

fn nonempty_path(value: &Value) -> Option<PathBuf> {
    value.as_str().filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// A list of strings that are all valid.
pub(super) fn strings(value: &Value, is_valid: fn(&str) -> bool) -> Option<Vec<String>> {
    value.as_array()?.iter().map(|item| item.as_str().filter(|item| is_valid(item)).map(String::from)).collect()
}
