//! Runs the Python client that was written from `docs/reference/protocol.md`.

use kv_config::SyncPolicy;
use kv_test_support::libraries::libraries;
use kv_testing::Cluster;

use crate::cluster::clients::run_with;

#[tokio::test]
async fn python_example_speaks_the_documented_protocol() {
    let Some(libraries) = libraries() else { return };
    let builder = Cluster::builder().sync(SyncPolicy::Never).configure(|config| {
        config.cluster.partitions = 16;
        // Makes the example's large value span several frames in both directions.
        config.node.limits.frame_bytes_max = 64 << 10;
    });
    let cluster = builder.start().await.unwrap();
    run_with("python3", "native_client.py", &libraries, &cluster.servers()[0], &[]);
}
