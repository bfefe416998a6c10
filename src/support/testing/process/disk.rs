//! Slow and failing disks, through the preload library `disk.c`. A node has one such fault at a time.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::ProcessCluster;

/// The system call that fails, with its `errno`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failing {
    Write(i32),
    Sync(i32),
    /// Positional reads, which is how the engine reads its tables.
    Read(i32),
}

impl ProcessCluster {
    /// Preloads the library into the nodes that start from now on. Fails like [`compile_preload`].
    pub fn enable_disk_faults(&mut self) -> io::Result<()> {
        fs::write(self.path("disk.c"), include_str!("disk.c"))?;
        compile_preload(&[self.path("disk.c")], &self.path("disk.so"))?;
        self.disk_library = Some(self.path("disk.so"));
        Ok(())
    }

    /// Makes each fsync of the node take at least `duration`. A change also applies to those that are waiting.
    pub fn delay_fsync(&self, id: u32, duration: Duration) -> io::Result<()> {
        self.set_disk_fault(id, &format!("delay {}", duration.as_micros()))
    }

    /// Makes a call fail on the files of the node's storage engine.
    pub fn fail_disk(&self, id: u32, failing: Failing) -> io::Result<()> {
        match failing {
            Failing::Write(error) => self.set_disk_fault(id, &format!("write {error}")),
            Failing::Sync(error) => self.set_disk_fault(id, &format!("sync {error}")),
            Failing::Read(error) => self.set_disk_fault(id, &format!("read {error}")),
        }
    }

    pub fn heal_disk(&self, id: u32) -> io::Result<()> {
        self.set_disk_fault(id, "")
    }

    fn set_disk_fault(&self, id: u32, fault: &str) -> io::Result<()> {
        assert!(self.disk_library.is_some(), "call `enable_disk_faults` before starting the nodes");
        // Rename atomically, so that the library never reads a partial file.
        let next = self.fault_file(id).with_extension("next");
        fs::write(&next, fault)?;
        fs::rename(next, self.fault_file(id))
    }

    fn fault_file(&self, id: u32) -> PathBuf {
        self.path(&format!("node{id}.fault"))
    }

    pub(super) fn preload_disk_library(&self, id: u32, server: &mut Command) {
        if let Some(library) = &self.disk_library {
            server.env("LD_PRELOAD", library).env("DISK_FAULT", self.fault_file(id));
            server.env("DISK_ROOT", self.data(id).join("engine"));
        }
    }
}

/// Compiles a library for `LD_PRELOAD`. The error is [`ErrorKind::Unsupported`] without 64-bit Linux or `cc`.
pub fn compile_preload(sources: &[PathBuf], library: &Path) -> io::Result<()> {
    if !cfg!(target_pointer_width = "64") {
        return Err(io::Error::new(ErrorKind::Unsupported, "the preload library is for 64-bit Linux"));
    }
    let flags = ["-std=c11", "-D_GNU_SOURCE", "-O2", "-Wall", "-fPIC", "-shared", "-fvisibility=hidden", "-pthread"];
    match Command::new("cc").args(flags).arg("-o").arg(library).args(sources).output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(io::Error::other(format!("cc: {}", String::from_utf8_lossy(&output.stderr)))),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        Err(_) => Err(io::Error::new(ErrorKind::Unsupported, "there is no C compiler 'cc'")),
    }
}
