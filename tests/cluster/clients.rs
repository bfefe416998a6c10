//! Unmodified Redis and Riak client libraries against a cluster. `tests/redis/queues.rs` has the job queues.

use std::path::Path;

use kv::config::SyncPolicy;
use kv::testing::{Cluster, free_addresses};
use kv_test_support::libraries::has;
pub use kv_test_support::libraries::{SCRIPTS, command, installed, libraries};

/// Runs a script and asserts that all its checks pass.
fn run(program: &str, script: &str, libraries: &Path, address: &str) {
    run_with(program, script, libraries, address, &[]);
}

/// Like `run`, with extra arguments.
pub fn run_with(program: &str, script: &str, libraries: &Path, address: &str, more: &[&str]) {
    let (host, port) = address.rsplit_once(':').unwrap();
    let ran = command(program, libraries)
        .arg(Path::new(SCRIPTS).join(script))
        .args([host, port])
        .args(more)
        .output()
        .unwrap();
    let (told, complained) = (String::from_utf8_lossy(&ran.stdout), String::from_utf8_lossy(&ran.stderr));
    assert!(ran.status.success() && told.ends_with("ok\n"), "{script}: {told}{complained}");
}

#[tokio::test]
async fn those_of_redis_and_riak_work_unchanged() {
    let Some(libraries) = libraries() else { return };
    let (http, resp) = (free_addresses(3).unwrap(), free_addresses(3).unwrap());
    let listen = (http.clone(), resp.clone());
    let builder = Cluster::builder().sync(SyncPolicy::Never).configure(move |config| {
        let place = config.node.id.0 as usize - 1;
        config.node.http.listen = Some(listen.0[place].clone());
        config.node.resp.listen = Some(listen.1[place].clone());
        config.cluster.partitions = 16;
    });
    let cluster = builder.start().await.unwrap();
    run("python3", "redis_client.py", &libraries, &resp[0]);
    run("node", "redis_client.mjs", &libraries, &resp[1]);
    run("python3", "redis_frameworks.py", &libraries, &resp[1]);
    run("node", "redis_frameworks.cjs", &libraries, &resp[2]);
    if has("ruby", &["-ractive_support", "-rredis", "-e", ""]) {
        run("ruby", "redis_rails.rb", &libraries, &resp[0]);
    }
    if has("php", &["-r", "new Redis;"]) {
        run("php", "redis_php.php", &libraries, &resp[2]);
    }
    run("python3", "riak_client.py", &libraries, &http[0]);
    run("node", "riak_client.cjs", &libraries, &http[1]);
    drop(cluster);
}
