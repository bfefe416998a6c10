//! Fuzz targets for the parsers of untrusted input.
//!
//! `make fuzz` runs them under [libFuzzer](https://llvm.org/docs/LibFuzzer.html), and `tests/fuzz` runs each briefly. A
//! target panics if its parser depends on how the input is split, fails a round trip, or accepts input that is harmful
//! later.

use kv_core::version::fuzz as contexts;
use kv_http::fuzz as headers;
use kv_json::fuzz as json_path;
use kv_rdb::fuzz as rdb;
use kv_redis::fuzz as resp;
use kv_search::fuzz as search;
use kv_wire::fuzz as frames;

pub struct Target {
    pub name: &'static str,
    /// Parses the input, and panics if a property is violated.
    pub check: fn(&[u8]),
    /// Valid inputs for the initial corpus.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

pub const TARGETS: [Target; 7] = [
    Target { name: "frames", check: frames::check, seeds: frames::seeds },
    Target { name: "resp", check: resp::check, seeds: resp::seeds },
    Target { name: "headers", check: headers::check, seeds: headers::seeds },
    Target { name: "contexts", check: contexts::check, seeds: contexts::seeds },
    Target { name: "json_path", check: json_path::check, seeds: json_path::seeds },
    Target { name: "rdb", check: rdb::check, seeds: rdb::seeds },
    Target { name: "search", check: search::check, seeds: search::seeds },
];
