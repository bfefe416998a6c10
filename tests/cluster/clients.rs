//! Unmodified Redis and Riak client libraries against a cluster. `tests/redis/queues.rs` has the job queues.

use std::path::Path;

use kv_test_support::libraries::{SCRIPTS, command, has, libraries};
use kv_test_support::{in_process, programs};

/// Runs a script and asserts that all its checks pass.
fn run(program: &str, script: &str, libraries: &Path, address: &str) {
    run_with(program, script, libraries, address, &[]);
}

/// Like `run`, with extra arguments.
pub fn run_with(program: &str, script: &str, libraries: &Path, address: &str, more: &[&str]) {
    let (host, port) = address.rsplit_once(':').unwrap();
    let path = Path::new(SCRIPTS).join(script);
    let (code, told, complained) = programs::run(command(program, libraries).arg(path).args([host, port]).args(more));
    assert!(code == 0 && told.ends_with("ok\n"), "{script}: {told}{complained}");
}

#[tokio::test]
async fn those_of_redis_and_riak_work_unchanged() {
    let Some(libraries) = libraries() else { return };
    let (cluster, resp, http) = in_process::start(|_| {}).await;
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
    run("python3", "riak_client.py", &libraries, &http[0].0);
    run("node", "riak_client.cjs", &libraries, &http[1].0);
    drop(cluster);
}
