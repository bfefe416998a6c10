//! JSON numbers. Integers stay exact.

use std::cmp::Ordering;
use std::fmt;

use crate::{Error, Result};

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Number {
    Integer(i64),
    /// Above `i64::MAX`.
    Unsigned(u64),
    /// Finite.
    Float(f64),
}

#[derive(Clone, Copy)]
pub enum Arithmetic {
    Add,
    Multiply,
    Power,
}

impl From<u64> for Number {
    fn from(number: u64) -> Number {
        number.try_into().map_or(Number::Unsigned(number), Number::Integer)
    }
}

impl Number {
    pub fn float(number: f64) -> Result<Number> {
        if number.is_finite() { Ok(Number::Float(number)) } else { Err(Error::Invalid("result is not a number")) }
    }

    pub fn to_f64(self) -> f64 {
        match self {
            Number::Integer(number) => number as f64,
            Number::Unsigned(number) => number as f64,
            Number::Float(number) => number,
        }
    }

    fn to_integer(self) -> Option<i128> {
        match self {
            Number::Integer(number) => Some(number.into()),
            Number::Unsigned(number) => Some(number.into()),
            Number::Float(_) => None,
        }
    }

    /// Unlike `==`, this takes `1` and `1.0` as equal.
    pub(crate) fn compare(self, other: Number) -> Option<Ordering> {
        match self.to_integer().zip(other.to_integer()) {
            Some((left, right)) => Some(left.cmp(&right)),
            _ => self.to_f64().partial_cmp(&other.to_f64()),
        }
    }
}

impl Arithmetic {
    pub fn apply(self, left: Number, right: Number) -> Result<Number> {
        if let Some((left, right)) = left.to_integer().zip(right.to_integer()) {
            let result = match self {
                Arithmetic::Add => left.checked_add(right),
                Arithmetic::Multiply => left.checked_mul(right),
                Arithmetic::Power => right.try_into().ok().and_then(|exponent| left.checked_pow(exponent)),
            };
            let narrow =
                |wide: i128| wide.try_into().map(Number::Integer).or(wide.try_into().map(Number::Unsigned)).ok();
            return result.and_then(narrow).ok_or(Error::Invalid("numeric overflow"));
        }
        Number::float(match self {
            Arithmetic::Add => left.to_f64() + right.to_f64(),
            Arithmetic::Multiply => left.to_f64() * right.to_f64(),
            Arithmetic::Power => left.to_f64().powf(right.to_f64()),
        })
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Number::Integer(number) => number.fmt(f),
            Number::Unsigned(number) => number.fmt(f),
            Number::Float(number) => f.write_str(ryu::Buffer::new().format_finite(*number)),
        }
    }
}

/// IEEE 754 binary16. An infinity becomes NaN.
pub fn decode_half(bits: u16) -> f64 {
    let fraction = f64::from(bits & 0x3ff);
    let magnitude = match bits >> 10 & 0x1f {
        0 => 2.0 * fraction,
        0x1f => f64::NAN,
        exponent => (1024.0 + fraction) * f64::from(1 << exponent),
    };
    magnitude / f64::from(if bits >> 15 == 0 { 1 << 25 } else { -1 << 25 })
}
