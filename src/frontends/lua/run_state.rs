//! The state that library functions keep during one run.

use kv_resp::Protocol;

/// Each run starts with a new one.
#[derive(Clone, PartialEq, Default)]
pub(super) struct RunState {
    /// The protocol in which the script sees replies (`redis.setresp`).
    pub protocol: Protocol,
    /// The state of `math.random`.
    pub random: u64,
    /// The settings of `cjson` and of each result of `cjson.new`, in that order. Missing entries have the defaults.
    pub json: Vec<JsonSettings>,
    /// The chunk name and line of an uncaught error.
    pub error_location: Option<String>,
    /// Whether the script changed state that only a new interpreter resets.
    pub is_tainted: bool,
}

/// The options of one `cjson` module. Switches hold an index into `off`, `on`, `null`.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct JsonSettings {
    pub sparse_convert: i32,
    pub sparse_ratio: i32,
    pub sparse_safe: i32,
    pub encode_max_depth: i32,
    pub decode_max_depth: i32,
    pub number_precision: i32,
    pub keep_buffer: i32,
    pub encode_invalid_numbers: i32,
    pub decode_invalid_numbers: i32,
    pub decode_array_with_array_mt: i32,
}

impl JsonSettings {
    pub const OFF: i32 = 0;
    pub const ON: i32 = 1;
    /// Encoding and decoding recurse, so a higher depth setting has no effect.
    pub const DEPTH_MAX: i32 = 1000;
}

impl Default for JsonSettings {
    fn default() -> JsonSettings {
        JsonSettings {
            sparse_convert: Self::OFF,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_max_depth: Self::DEPTH_MAX,
            decode_max_depth: Self::DEPTH_MAX,
            number_precision: 14,
            keep_buffer: Self::ON,
            encode_invalid_numbers: Self::OFF,
            decode_invalid_numbers: Self::ON,
            decode_array_with_array_mt: Self::OFF,
        }
    }
}
