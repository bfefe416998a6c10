//! The `[http]` section.

use serde::Deserialize;

use super::values::{optional_address, within};

/// Settings of the HTTP API. `[limits]` applies to it too.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub struct HttpConfig {
    /// `host:port`; `None` disables HTTP.
    #[serde(deserialize_with = "optional_address")]
    pub listen: Option<String>,
    /// Worker threads. 0 means as many as `arbiters`.
    #[serde(deserialize_with = "within::<_, _, 0, 1024>")]
    pub workers: u16,
    /// Origins allowed by CORS, such as `https://shop.example` or `*`. Requests from other origins are rejected.
    /// Anonymous requests may also name their hosts in `Host`.
    pub cors_origins: Vec<String>,
}
