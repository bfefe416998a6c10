//! `maxmemory` in `CONFIG` and `INFO`.

use kv_node::stats::storage::resident_bytes;

use super::config::Parameter;
use crate::store::Client;

pub const PARAMETERS: &[Parameter] = &[
    Parameter::fixed("maxmemory", |session| session.client.memory_limit().0.to_string()),
    Parameter::fixed("maxmemory-policy", |session| session.client.memory_limit().1.into()),
];

/// Alerts divide `used_memory` by `maxmemory`, so if the database has a limit, both describe the database.
pub async fn info_section(client: &Client) -> String {
    let ((maxmemory, policy), resident) = (client.memory_limit(), resident_bytes().unwrap_or_default() as f64);
    let used = if maxmemory > 0 { client.node().limited_bytes(&client.bucket).await as f64 } else { resident };
    format!(
        "# Memory\r\nused_memory:{used}\r\nused_memory_human:{:.2}M\r\nused_memory_rss:{resident}\r\n\
         maxmemory:{maxmemory}\r\nmaxmemory_policy:{policy}\r\n",
        used / f64::from(1 << 20)
    )
}
