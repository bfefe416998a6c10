//! A small tmpfs for one node's data, which a ballast file can fill.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;
use tempfile::TempDir;

use crate::skip::skip;

/// Enough for a node's data, its journals and its coordination log.
const BYTES: u64 = 512 << 20;
/// Allocation sizes: large steps while they fit, then single pages.
const STEPS: [u64; 2] = [1 << 20, 4096];

/// An in-memory file system, unmounted on drop.
pub struct SmallDisk {
    directory: TempDir,
}

impl SmallDisk {
    /// Mounts the file system, which requires root.
    ///
    /// # Errors
    /// A one-line reason why it cannot be mounted.
    pub fn mount() -> Result<SmallDisk, String> {
        let directory = TempDir::with_prefix("kv-chaos-disk-").map_err(|error| error.to_string())?;
        let size = format!("size={BYTES}");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &size, "kv-chaos"]).arg(directory.path());
        let output = mount.output().map_err(|error| format!("mount: {error}"))?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).trim().to_string());
        }
        Ok(SmallDisk { directory })
    }

    /// Like [`SmallDisk::mount`], but reports the test as skipped.
    pub fn mount_or_skip() -> Option<SmallDisk> {
        SmallDisk::mount().inspect_err(|why| skip(&format!("no small disk can be mounted: {why}"))).ok()
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Allocates space until at most `left` bytes are free.
    pub fn fill(&self, left: u64) -> io::Result<()> {
        let ballast = File::create(self.ballast())?;
        let mut taken = 0;
        for step in STEPS {
            while self.free()? >= left + step {
                match fallocate(&ballast, FallocateFlags::empty(), taken, step) {
                    Ok(()) => taken += step,
                    // A concurrent writer took the space first.
                    Err(Errno::NOSPC) => break,
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    fn free(&self) -> io::Result<u64> {
        let disk = statvfs(self.path())?;
        Ok(disk.f_bavail * disk.f_frsize)
    }

    /// Frees the space that `fill` allocated.
    pub fn empty(&self) -> io::Result<()> {
        std::fs::remove_file(self.ballast())
    }

    fn ballast(&self) -> PathBuf {
        self.path().join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        match Command::new("umount").arg(self.path()).status() {
            Ok(status) if status.success() => {}
            trouble => println!("{} stays mounted: {trouble:?}", self.path().display()),
        }
    }
}
