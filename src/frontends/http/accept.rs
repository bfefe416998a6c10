//! Content negotiation with the `Accept` header.

use actix_web::http::header::{ACCEPT, HeaderMap};

/// The media ranges of a request. Malformed ranges match nothing.
pub struct Accept<'r>(Vec<&'r str>);

impl<'r> Accept<'r> {
    pub fn of(headers: &'r HeaderMap) -> Accept<'r> {
        Accept(headers.get_all(ACCEPT).filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(',')).collect())
    }

    pub fn without_wildcards(mut self) -> Accept<'r> {
        self.0.retain(|range| !range.contains('*'));
        self
    }

    /// The `q` value, in thousandths, of the most specific range that matches; 0 if none does.
    pub fn quality(&self, kind: &str, subtype: &str) -> u32 {
        let rank = |range: &&str| {
            let mut parts = range.split(';').map(str::trim);
            let precision = match parts.next()?.split_once('/')? {
                ("*", "*") => 0,
                (range, "*") if range.eq_ignore_ascii_case(kind) => 1,
                (range, precise) if range.eq_ignore_ascii_case(kind) && precise.eq_ignore_ascii_case(subtype) => 2,
                _ => return None,
            };
            let quality =
                parts.find_map(|part| part.strip_prefix("q=")).map_or(Some(1.0), |q| q.parse::<f32>().ok())?;
            Some((precision, (quality.clamp(0.0, 1.0) * 1000.0) as u32))
        };
        self.0.iter().filter_map(rank).max().map_or(0, |(_, quality)| quality)
    }
}
