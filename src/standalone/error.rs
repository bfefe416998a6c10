//! Errors, which are messages for the operator.

use std::fmt::Display;
use std::path::Path;

/// The message is complete, and says what to change.
pub type Result<T> = std::result::Result<T, String>;

pub fn in_file<E: Display>(path: &Path) -> impl Fn(E) -> String {
    move |error| format!("{}: {error}", path.display())
}
