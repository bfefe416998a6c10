//! Locates the programs under test.

use std::env;
use std::path::PathBuf;

/// The path of this build's `kv-server`, `kv-cli` or `kv-bench`.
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
