//! Tells the user which bucket each Redis database is.

use kv_admin::buckets::database_zero;
use kv_cli_runtime::note;
use kv_client::Client;
use kv_core::database::DatabaseZero;

pub fn describe(zero: DatabaseZero) -> String {
    format!("Redis database 0 is the bucket {}, and database N the bucket dbN", zero.bucket())
}

/// Warns of the name `db0` in a cluster whose database 0 is `default`. `INFO` has that name, so users try it.
pub async fn note_if_mistaken(client: &Client, bucket: Option<&(impl AsRef<[u8]> + ?Sized)>) {
    if bucket.is_some_and(|bucket| bucket.as_ref() == DatabaseZero::Db0.bucket().as_bytes())
        && let Ok(DatabaseZero::Default) = database_zero(client).await
    {
        note("warning: Redis clients cannot select the bucket db0; database 0 is the bucket default");
    }
}
