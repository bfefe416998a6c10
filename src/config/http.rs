//! The `[http]` section.

use super::table::Table;

/// Settings of the HTTP API. `[limits]` applies to it too.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HttpConfig {
    /// `host:port`; `None` disables HTTP.
    pub listen: Option<String>,
    /// Worker threads. 0 means as many as `arbiters`.
    pub workers: u16,
    /// Origins allowed by CORS, such as `https://shop.example` or `*`. Requests from other origins are rejected.
    /// Anonymous requests may also name their hosts in `Host`.
    pub cors_origins: Vec<String>,
}

impl HttpConfig {
    pub(super) fn read(&mut self, table: &mut Table) {
        table.value("listen", &mut self.listen, "\"none\" or host:port, as in \"127.0.0.1:8098\"", |value| {
            value.as_str().map(|listen| (listen != "none").then(|| listen.into()))
        });
        table.number("workers", &mut self.workers, 0..=1024, "a number of threads");
        let origins = "a list of origins, as in [\"https://shop.example\"]";
        table.value("cors_origins", &mut self.cors_origins, origins, |value| {
            value.as_array()?.iter().map(|origin| origin.get_ref().as_str().map(String::from)).collect()
        });
    }
}
