//! Numeric test parameters from environment variables.

/// Returns `None` if the variable is unset. Panics if it is not a number.
pub fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{variable}={text} is no number")))
}
