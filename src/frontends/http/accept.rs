//! Content negotiation with the `Accept` header.

use actix_web::http::header::{ACCEPT, HeaderMap, Quality, QualityItem, from_comma_delimited};
use actix_web::mime::Mime;

/// The `q` value of the first of `ranges` that the request lists, so they go from the most specific to the least.
pub fn quality(headers: &HeaderMap, ranges: &[&str]) -> Quality {
    let listed: Vec<QualityItem<Mime>> = from_comma_delimited(headers.get_all(ACCEPT)).unwrap_or_default();
    let quality_of = |range: &&str| {
        listed.iter().filter(|entry| entry.item.essence_str() == *range).map(|entry| entry.quality).max()
    };
    ranges.iter().find_map(quality_of).unwrap_or(Quality::ZERO)
}

pub fn plain_text_quality(headers: &HeaderMap) -> Quality {
    quality(headers, &["text/plain", "text/*", "*/*"])
}
