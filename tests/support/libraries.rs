//! The client libraries that `make test-clients` installs from PyPI and npm into the build directory.
//!
//! Without them a test is skipped, or fails if `KV_REQUIRE_CLIENTS` is set.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::programs::target_tmpdir;
use crate::skip::{skip_part, skip_unless_required};

pub const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../clients");

/// Returns the directory of the libraries, or reports the test as skipped.
pub fn libraries() -> Option<PathBuf> {
    installed().inspect_err(|why| skip_unless_required("KV_REQUIRE_CLIENTS", why)).ok()
}

/// Returns the directory of the libraries, or the reason why they cannot be used.
pub fn installed() -> Result<PathBuf, &'static str> {
    let folder = target_tmpdir().join("clients");
    folder.join("installed").exists().then_some(folder).ok_or("the client libraries are missing: `make test-clients`")
}

/// A command whose environment points to the libraries.
pub fn command(program: &str, libraries: &Path) -> Command {
    let mut command = Command::new(program);
    command.env("PYTHONPATH", libraries.join("python")).env("PYTHONDONTWRITEBYTECODE", "1");
    command.env("NODE_PATH", libraries.join("node_modules"));
    command
}

/// Checks for an interpreter and its library, both system packages. Reports a partial skip if either is missing.
pub fn has(program: &str, arguments: &[&str]) -> bool {
    let has = Command::new(program).args(arguments).output().is_ok_and(|output| output.status.success());
    if !has {
        skip_part(&format!("{program} or its Redis library is not installed"));
    }
    has
}
