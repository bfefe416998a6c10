//! Disk fault injection for real processes, through the preload library `failing/failing.c`.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::powerloss::{Skip, compile};

/// The system call that fails, with its `errno`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failing {
    Write(i32),
    Sync(i32),
    /// Positional reads, which is how the engine reads its tables.
    Read(i32),
}

/// The compiled preload library and its control file.
pub struct FailingDisk {
    directory: TempDir,
}

impl FailingDisk {
    /// Compiles the library. No call fails until [`FailingDisk::fail`].
    pub fn build() -> Result<FailingDisk, Skip> {
        let directory = TempDir::new().expect("a temporary directory");
        compile(&["failing/failing.c"], &directory.path().join("failing.so"))?;
        Ok(FailingDisk { directory })
    }

    /// The environment for processes whose files under `root` are subject to the faults.
    pub fn environment(&self, root: &Path) -> [(&'static str, OsString); 3] {
        let library = self.directory.path().join("failing.so");
        [("LD_PRELOAD", library.into()), ("FAILING_ROOT", root.into()), ("FAILING_ORDER", self.order().into())]
    }

    /// Injects the fault until [`FailingDisk::heal`].
    pub fn fail(&self, what: Failing) {
        let (call, error) = match what {
            Failing::Write(error) => ("write", error),
            Failing::Sync(error) => ("sync", error),
            Failing::Read(error) => ("read", error),
        };
        let written = self.directory.path().join("written");
        fs::write(&written, format!("{call} {error}")).unwrap();
        // Rename atomically, so that the library never reads a partial file.
        fs::rename(written, self.order()).unwrap();
    }

    pub fn heal(&self) {
        fs::remove_file(self.order()).unwrap();
    }

    fn order(&self) -> PathBuf {
        self.directory.path().join("order")
    }
}
