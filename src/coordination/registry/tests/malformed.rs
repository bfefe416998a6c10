//! Ring records that this release does not fully understand.

use kv_core::bucket::PropertyChanges;
use serde_json::{Value, json};

use super::*;

async fn set(session: &dyn Session, bucket: &str, property: &str, value: &str) -> Result<(), Error> {
    let mut changes = PropertyChanges::default();
    changes.add(property, value).unwrap();
    update_bucket(session, bucket, &changes).await.map(drop)
}

async fn stored_ring(session: &dyn Session) -> Value {
    serde_json::from_slice(&session.get(&RING.parse().unwrap()).await.unwrap().value.data).unwrap()
}

/// A cluster with the transactional bucket `jobs`, whose ring record has been edited.
async fn edited(edit: impl FnOnce(&mut Value)) -> (Local, Box<dyn Session>) {
    let (service, session) = founded().await;
    set(&*session, "jobs", "transactions", "true").await.unwrap();
    set(&*session, "jobs", "max_bytes", "1GiB").await.unwrap();
    let mut ring = stored_ring(&*session).await;
    edit(&mut ring);
    session.set(&RING.parse().unwrap(), ring.to_string().into(), None).await.unwrap();
    (service, session)
}

#[tokio::test]
async fn undecodable_groups_and_policies_are_neither_used_nor_overwritten() {
    for pointer in ["/groups", "/groups/jobs/phase", "/groups/jobs/id", "/policies", "/policies/jobs"] {
        for value in [json!("unknown"), Value::Null] {
            let (_service, session) = edited(|ring| *ring.pointer_mut(pointer).unwrap() = value).await;
            let before = stored_ring(&*session).await;
            assert!(matches!(read(&*session).await, Err(Error::Malformed { .. })), "{pointer}");
            assert!(matches!(set(&*session, "other", "transactions", "true").await, Err(Error::Malformed { .. })));
            assert_eq!(stored_ring(&*session).await, before);
        }
    }
}

#[tokio::test]
async fn a_ring_that_lacks_a_group_or_a_member_is_malformed() {
    for (field, value) in [("groups", json!({})), ("members", json!([]))] {
        let (_service, session) = edited(|ring| ring[field] = value).await;
        assert!(matches!(read(&*session).await, Err(Error::Malformed { .. })), "{field}");
    }
}

#[tokio::test]
async fn updates_keep_unknown_fields_of_groups_and_policies() {
    let unknown = [("groups", "witness"), ("policies", "retention"), ("policies", "eviction")];
    let (_service, session) = edited(|ring| {
        for (section, field) in unknown {
            ring[section]["jobs"][field] = json!("newer");
        }
    })
    .await;
    set(&*session, "other", "transactions", "true").await.unwrap();
    set(&*session, "jobs", "max_bytes", "none").await.unwrap();
    let group = &read(&*session).await.unwrap().ring.shards("jobs").to_vec();
    replace_groups(&*session, "jobs", group, group).await.unwrap();

    let ring = stored_ring(&*session).await;
    assert_eq!(ring["policies"]["jobs"].get("max_bytes"), None);
    for (section, field) in unknown {
        assert_eq!(ring[section]["jobs"][field], "newer", "{field}");
    }
}
