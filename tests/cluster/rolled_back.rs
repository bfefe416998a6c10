//! A node restored from an old copy of its data directory has lost acknowledged writes, and must copy its data again.

use std::fs;

use kv_core::id::NodeId;
use kv_test_support::inspection::{cluster, fates, roles, status, versions};
use kv_test_support::load::{Load, lost};
use kv_test_support::moving::ended;
use kv_test_support::process::Cluster;
use kv_test_support::strict::StrictLoad;
use kv_test_support::wait::until;
use kv_wire::report::StoreFate;

#[tokio::test]
async fn it_is_recognised_and_its_bytes_are_set_aside() {
    const RESTORED: u32 = 3;
    let mut nodes = Cluster::start().await;
    let client = nodes.client().await;
    let old = status(&client, RESTORED).await.store;
    nodes.stop(RESTORED).await;
    let backup = nodes.copy_data(RESTORED);
    nodes.restart(RESTORED).await;
    nodes.wait_until_ready().await;

    // These writes are not in the backup.
    let load = Load::start(&client, 8);
    let strict = StrictLoad::start(&client, 4);
    client.put("forgotten", "1").w(3).strict().await.unwrap();
    load.goes_on().await;
    nodes.stop(RESTORED).await;
    let done = load.stop().await;

    nodes.put_back(RESTORED, &backup);
    nodes.run(RESTORED);
    ended(&client, 1).await;
    let new = until("it is recognised", async || {
        let report = cluster(&client, 1).await?;
        let heir = report.members.iter().find(|member| member.node == NodeId(RESTORED) && member.store != old)?;
        let fates = fates(&report, RESTORED);
        let was_refused = |(store, fate): &_| {
            let address = nodes.address(RESTORED).to_string();
            *store == old && matches!(fate, StoreFate::RolledBack { address: at, shown, registered } if *at == address && shown <= registered)
        };
        let is_named = fates.len() == 1 && fates.iter().any(was_refused);
        let is_back = heir.up && heir.partitions == report.partitions && roles(&report) == (vec![1, 2, 3], vec![]);
        (is_named && is_back).then_some(heir.store)
    })
    .await;

    let entries = fs::read_dir(nodes.data(RESTORED)).unwrap().map(|entry| entry.unwrap().file_name());
    let aside: Vec<_> = entries.filter(|name| name.to_string_lossy().starts_with("set-aside-")).collect();
    assert_eq!(aside.len(), 1, "{aside:?}");
    assert!(aside[0].to_string_lossy().ends_with(&old.to_string()), "{aside:?}");
    assert!(nodes.data(RESTORED).join(&aside[0]).join("engine").is_dir());
    let status = status(&client, RESTORED).await;
    assert!(status.store == new && new != old, "{status:?}");

    let strict = strict.stop().await;
    println!(
        "{} writes at W=2 acknowledged, {} strict ones; {} strict requests failed: {:?}",
        done.acknowledged.len(),
        strict.written,
        strict.failed,
        strict.failure
    );
    assert!(!done.acknowledged.is_empty() && strict.written > 0);
    assert_eq!(lost(&client, &done.acknowledged, 2).await, [""; 0]);
    let read = client.get("forgotten").r(2).strict().await.unwrap();
    assert_eq!(read.value().map(|value| &value[..]), Some(&b"1"[..]));
    assert_eq!(versions(&client, "forgotten").await.len(), 1, "all three have it");
}
