//! The test cluster's own delays of links and disks.

use std::pin::pin;
use std::time::{Duration, Instant};

use kv_test_support::http::Http;
use kv_test_support::nodes::TIMING;
use kv_test_support::process::{Cluster, Setup};
use kv_testing::relay::Link;
use tokio::time::timeout;

const DELAY: Duration = Duration::from_millis(200);

#[tokio::test]
async fn a_delay_affects_only_its_link_or_disk_and_can_be_lifted() {
    let setup = Setup { own: TIMING.into(), partitions: 4, relayed: true, all_protocols: true, ..Setup::default() };
    let mut cluster = Cluster::prepare(setup);
    if !cluster.enable_disk_faults_or_skip() {
        return;
    }
    cluster.run_all().await;
    let http = Http(cluster.http_addresses[&1].clone());
    let write = async |w: u32| assert_eq!(http.put(&format!("/buckets/b/keys/{w}?w={w}"), &[], "v").await.status, 204);
    let delay_link = |delay| cluster.relays().set(3, 1, Link::delayed(delay));
    let delay_disk = |delay| cluster.delay_fsync(3, delay).unwrap();
    for set_delay in [&delay_link as &dyn Fn(Duration), &delay_disk] {
        set_delay(DELAY);
        let began = Instant::now();
        write(3).await;
        assert!(began.elapsed() >= DELAY);

        set_delay(Duration::from_secs(3600));
        let mut waiting = pin!(write(3));
        assert!(timeout(DELAY, &mut waiting).await.is_err());
        write(2).await;
        set_delay(Duration::ZERO);
        waiting.await;
    }
}
