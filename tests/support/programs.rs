//! Locates and runs programs.

use std::env;
use std::path::PathBuf;
use std::process::{Child, Command, Output};

use crate::skip::skip;

/// The path of this build's `kv-server` or `kv-cli`.
pub fn built(name: &str) -> PathBuf {
    if let Some(path) = env::var_os(format!("CARGO_BIN_EXE_{name}")) {
        return path.into();
    }
    // The test executable was started without Cargo. It lies below the directory of the programs.
    let test = env::current_exe().unwrap();
    let found = test.ancestors().map(|directory| directory.join(name)).find(|path| path.is_file());
    found.unwrap_or_else(|| panic!("no directory above {} has {name}", test.display()))
}

/// `target/tmp`. Cargo does not give `CARGO_TARGET_TMPDIR` to a library.
pub fn target_tmpdir() -> PathBuf {
    built("kv-server").parent().unwrap().with_file_name("tmp")
}

/// A release whose programs are in the directory that an environment variable names.
#[derive(Clone, Copy)]
pub struct Release(&'static str);

impl Release {
    pub const PREVIOUS: Release = Release("KV_RELEASED_BIN");
    pub const V0_1_2: Release = Release("KV_OLDER_BIN");

    pub fn find(self, name: &str) -> Option<PathBuf> {
        Some(PathBuf::from(env::var_os(self.variable())?).join(name))
    }

    /// Like [`Release::find`], but reports the test as skipped if the variable is not set.
    pub fn require(self, name: &str) -> Option<PathBuf> {
        Some(PathBuf::from(named_by(self.variable())?).join(name))
    }

    /// Panics if a test that `make compat` would not select asks for the previous release.
    fn variable(self) -> &'static str {
        if self.0 == Release::PREVIOUS.0 {
            let is_selected = std::thread::current().name().is_some_and(|test| test.contains("previous_release"));
            assert!(is_selected, "add `previous_release` to the name of this test, so that `make compat` runs it");
        }
        self.0
    }
}

/// Returns the path in an environment variable, or reports the test as skipped.
pub fn named_by(variable: &str) -> Option<String> {
    env::var(variable).inspect_err(|_| skip(&format!("{variable} is not set"))).ok()
}

/// Exit code, standard output, standard error.
pub type Outcome = (i32, String, String);

pub fn run(command: &mut Command) -> Outcome {
    let Output { status, stdout, stderr } = command.output().unwrap();
    (status.code().unwrap(), String::from_utf8_lossy(&stdout).into(), String::from_utf8_lossy(&stderr).into())
}

/// Kills the process on drop.
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}
