//! Compares the ways to get all keys of a sharded bucket with what reads find.

use kv::client::{Client, ClientError};
use kv_checkers::history::What;
use kv_checkers::history::transactions::{Event, Form, Value};
use kv_core::id::NodeId;

use super::connection::Connection;
use super::request::{Request, with_tag};
use super::{PROBE, Workload};
use crate::cluster::TRANSACTIONAL_DATABASE;

impl Workload {
    pub(super) async fn compare_listings(&self, client: &Client, node: NodeId) -> Result<(), String> {
        let mut existing = vec![];
        for generator in &self.generators {
            let reads = || generator.read_every_list().collect();
            let lists = self.commit(node, false, |rng| vec![Request::new(generator.tag, Form::Multi, reads(), rng)]);
            let filled = lists.await?.into_iter().enumerate().filter(|(_, list)| *list != Value::Elements(vec![]));
            existing.extend(filled.map(|(number, _)| with_tag(format!("list{number}"), generator.tag)));
        }
        existing.sort();
        let bucket = format!("db{TRANSACTIONAL_DATABASE}");
        let mut connection = Connection::new(PROBE, node.0, false, self.recorder.clone());
        for (by, mut listed) in [
            ("KEYS", connection.keys().await.ok_or("KEYS failed")?),
            ("a listing", list(client, &bucket).await.map_err(|error| format!("a listing failed: {error}"))?),
            ("a backup", back_up(client, &bucket).await.map_err(|error| format!("a backup failed: {error}"))?),
        ] {
            listed.retain(|name| !name.contains("queue"));
            listed.sort();
            if listed != existing {
                self.recorder.record(What::Transactions(Event::Mislisted { by, listed, existing: existing.clone() }));
            }
        }
        Ok(())
    }
}

async fn list(client: &Client, bucket: &str) -> Result<Vec<String>, ClientError> {
    let mut listing = client.keys(bucket).page_size(3);
    let mut names = vec![];
    while let Some(page) = listing.next_page().await? {
        names.extend(page.items.iter().map(|name| name.escape_ascii().to_string()));
    }
    Ok(names)
}

async fn back_up(client: &Client, bucket: &str) -> Result<Vec<String>, ClientError> {
    let mut backup = client.backup(&[]).await?;
    let mut names = vec![];
    while let Some(page) = backup.next_page().await? {
        let keys = page.objects.iter().filter(|(key, _)| key.bucket == bucket);
        names.extend(keys.map(|(key, _)| key.name.escape_ascii().to_string()));
    }
    Ok(names)
}
