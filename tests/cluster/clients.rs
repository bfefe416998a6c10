//! Client libraries that others wrote, against a cluster: whoever uses Redis or Riak today changes nothing but the address.
//!
//! The libraries come from PyPI and npm into the build folder (`tests/clients/install.sh`). Where they cannot be had, the test says that it
//! is skipped, unless `KV_REQUIRE_CLIENTS` is set.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use kv::config::SyncPolicy;
use kv::testing::{Cluster, free_addresses};

/// What is run with them.
pub const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients");

/// Where the libraries are; `None` if they cannot be had.
pub fn libraries() -> Option<PathBuf> {
    // They are brought once, however many tests ask.
    static FOUND: OnceLock<Option<PathBuf>> = OnceLock::new();
    FOUND.get_or_init(install).clone()
}

fn install() -> Option<PathBuf> {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("clients");
    let installed = Command::new(Path::new(SCRIPTS).join("install.sh")).arg(&folder).output();
    let reason = match installed {
        Ok(output) if output.status.success() => return Some(folder),
        Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
        Err(error) => error.to_string(),
    };
    assert!(std::env::var_os("KV_REQUIRE_CLIENTS").is_none(), "the client libraries are wanted: {reason}");
    println!("skipped: the client libraries cannot be installed: {reason}");
    None
}

/// A program that finds those libraries.
pub fn command(program: &str, libraries: &Path) -> Command {
    let mut command = Command::new(program);
    command.env("PYTHONPATH", libraries.join("python")).env("PYTHONDONTWRITEBYTECODE", "1");
    command.env("NODE_PATH", libraries.join("node_modules"));
    command
}

/// Whether a program has a library: both come with the system.
fn has(program: &str, arguments: &[&str]) -> bool {
    let has = Command::new(program).args(arguments).output().is_ok_and(|output| output.status.success());
    if !has {
        println!("skipped: {program} {} does not work here", arguments.join(" "));
    }
    has
}

/// Runs a script, which ends well if all that it asks for is true.
fn run(program: &str, script: &str, libraries: &Path, address: &str) {
    run_with(program, script, libraries, address, &[]);
}

/// The same with more arguments.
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
