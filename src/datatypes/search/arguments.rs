//! A cursor over the arguments of an `FT.*` command. Its errors name the option that was being read.

use bytes::Bytes;

use crate::{Result, invalid, quote};

const KEYWORD_BYTES_MAX: usize = 64;

pub struct Arguments<'a> {
    pub rest: &'a [Bytes],
    option: &'a [u8],
}

impl<'a> Arguments<'a> {
    pub fn new(option: &'a str, rest: &'a [Bytes]) -> Arguments<'a> {
        Arguments { rest, option: option.as_bytes() }
    }

    /// In upper case.
    pub fn option(&mut self) -> Option<String> {
        self.option = self.rest.split_off_first()?;
        Some(keyword(self.option))
    }

    pub fn skip(&mut self, option: &str) -> bool {
        self.rest.first().is_some_and(|word| word.eq_ignore_ascii_case(option.as_bytes())) && self.option().is_some()
    }

    pub fn expected<T>(&self, what: &str) -> Result<T> {
        invalid(format!("Bad arguments for {}: expected {what}", quote(self.option)))
    }

    pub fn value(&mut self) -> Result<&'a Bytes> {
        Ok(&self.take(1)?[0])
    }

    pub fn keyword(&mut self) -> Result<String> {
        self.value().map(|word| keyword(word))
    }

    pub fn count(&mut self) -> Result<usize> {
        parse_count(self.value()?).map_or_else(|| self.expected("an integer that is not negative"), Ok)
    }

    pub fn weight(&mut self) -> Result<f64> {
        parse_weight(self.value()?).map_or_else(|| self.expected("a number that is not negative"), Ok)
    }

    pub fn take(&mut self, count: usize) -> Result<&'a [Bytes]> {
        self.rest.split_off(..count).map_or_else(|| self.expected("more arguments"), Ok)
    }

    /// A count, and that many arguments.
    pub fn list(&mut self) -> Result<Arguments<'a>> {
        let count = self.count()?;
        Ok(Arguments { rest: self.take(count)?, option: self.option })
    }

    pub fn alias(&mut self) -> Result<Option<Bytes>> {
        self.skip("AS").then(|| self.value().cloned()).transpose()
    }

    pub fn is_descending(&mut self) -> bool {
        !self.skip("ASC") && self.skip("DESC")
    }
}

pub fn keyword(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(KEYWORD_BYTES_MAX)]).to_ascii_uppercase()
}

/// A field's name without a leading `@`.
pub fn property(word: &Bytes) -> Bytes {
    word.slice(usize::from(word.starts_with(b"@"))..)
}

pub fn parse_count(text: &[u8]) -> Option<usize> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// Never NaN or a negative zero.
pub fn parse_number(text: &[u8]) -> Option<f64> {
    let number: f64 = str::from_utf8(text).ok()?.trim().parse().ok()?;
    (!number.is_nan()).then_some(number + 0.0)
}

pub fn parse_weight(text: &[u8]) -> Option<f64> {
    parse_number(text).filter(|number| (0.0..=f32::MAX.into()).contains(number))
}
