//! `make chaos TRANSACTIONAL=1`: all Redis databases are transactional, and keep each acknowledged write.

use std::time::Duration;

use futures_util::future::try_join_all;
use kv::client::Client;
use kv_core::database::DatabaseZero;
use kv_test_support::files;
use kv_test_support::process::Cluster;
use tokio::time::{Instant, sleep};

const DATABASES: u32 = 16;
const PAUSE: Duration = Duration::from_millis(100);

/// A bucket and a key, which is also the value.
pub type Written = (String, String);

pub fn are_transactional() -> bool {
    std::env::var_os("KV_CHAOS_TRANSACTIONAL").is_some()
}

pub fn configure(cluster: &Cluster) {
    if are_transactional() {
        files::replace(
            &cluster.path("cluster.toml"),
            "transactional_databases = false",
            "transactional_databases = true",
        );
    }
}

/// Returns the acknowledged writes. Fails if a read misses the last one.
pub async fn write(client: &Client, round: usize, length: Duration) -> Result<Vec<Written>, String> {
    let end = Instant::now() + length;
    let write_to = async |bucket: String| {
        let mut written = vec![];
        for key in (0..).map(|number| format!("{round}-{number}")).take_while(|_| Instant::now() < end) {
            let is_acknowledged = client.put(&key, key.clone()).bucket(&bucket).await.is_ok();
            sleep(PAUSE).await;
            if is_acknowledged {
                if client.get(&key).bucket(&bucket).await.is_ok_and(|read| read.values.is_empty()) {
                    return Err(format!("a read misses {bucket}/{key}"));
                }
                written.push((bucket.clone(), key));
            }
        }
        Ok(written)
    };
    Ok(try_join_all(
        (0..DATABASES)
            .filter(|_| are_transactional())
            .map(|database| DatabaseZero::Default.bucket_of(database))
            .map(write_to),
    )
    .await?
    .concat())
}

pub async fn check(client: &Client, written: &[Written]) -> Result<(), String> {
    if !are_transactional() {
        return Ok(());
    }
    for (bucket, key) in written {
        let read = client.get(key).bucket(bucket).await.map_err(|error| format!("{bucket}/{key}: {error}"))?;
        if !read.values.iter().map(|value| &value.bytes).eq([key]) {
            return Err(format!("{bucket}/{key} is lost"));
        }
    }
    println!("chaos: {DATABASES} transactional databases kept all {} writes", written.len());
    if written.is_empty() { Err("no database accepted a write".into()) } else { Ok(()) }
}
