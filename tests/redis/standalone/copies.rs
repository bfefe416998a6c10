//! A copy of the directory is an independent server.

use super::*;

#[tokio::test]
async fn a_running_copy_and_its_original_are_independent() {
    let mut original = Server::new();
    original.start("--databases 1").await.expect("SET key old", "OK").await;
    original.process = None;
    let mut copy = Server::new();
    original.run("cp", &format!("-a dump.kv {}", copy.directory.path().display())).unwrap();

    // The first one to start takes the native port that both remember.
    copy.start("--databases 1").await.expect("GET key", "old").await;
    original.start("--databases 2 --maxmemory 10mb").await.expect("SET key new; SELECT 1; SET key 1", "OK").await;
    assert!(!copy.admin("bucket list").unwrap().contains("db1"));
    let native = original.run("grep", "-m1 listen dump.kv/node.toml").unwrap();

    // Each now starts at the other's last address, or beside it.
    original.process = None;
    let mut redis = copy.start(&format!("--databases 1 --kv-listen {}", native.split('"').nth(1).unwrap())).await;
    original.start("--databases 2").await.expect("GET key", "new").await;
    redis.expect("GET key", "old").await;
    for server in [&original, &copy] {
        let log = server.log();
        assert!(!log.contains("clone") && !log.contains("quarantined"), "{log}");
    }
}
