//! Capitalizes response header names as Riak does, for example `X-Riak-Meta-Color`.
//!
//! HTTP ignores case, but Riak's PHP and Erlang clients look up `X-Riak-Vclock` case-sensitively. A client that misses
//! it writes without a context and overwrites values that it has not read.

use actix_web::dev::ServiceResponse;
use actix_web::http::header::HeaderName;

use super::metadata::INDEX_PREFIX;

pub fn capitalize<B>(response: &mut ServiceResponse<B>) {
    response.response_mut().head_mut().set_camel_case_headers(true);
}

/// Capitalizes a header name in a multipart body, where index headers stay in lower case.
pub fn capitalized(name: &HeaderName) -> String {
    let mut is_first = !name.as_str().starts_with(INDEX_PREFIX);
    let capitalize = |letter: char| {
        let letter = if is_first { letter.to_ascii_uppercase() } else { letter };
        is_first = letter == '-' && !name.as_str().starts_with(INDEX_PREFIX);
        letter
    };
    name.as_str().chars().map(capitalize).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_spelled_as_riak_does() {
        for name in ["X-Riak-Vclock", "Last-Modified", "Etag", "X-Riak-Meta-Two-Words", "x-riak-index-age_int"] {
            assert_eq!(capitalized(&HeaderName::from_bytes(name.as_bytes()).unwrap()), name);
        }
    }
}
