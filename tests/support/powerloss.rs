//! Simulates power loss for real processes.
//!
//! A process started with [`PowerLoss::environment`] maintains a shadow copy of what it has made durable under a root
//! directory; `powerloss/powerloss.h` has the rules. After the process is killed, [`cut`] replaces the files with the
//! shadow, which leaves the disk as it would be after a power failure. The root and the shadow can then be reused.
//!
//! Processes may share a root as long as no two write the same file.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::UNIX_EPOCH;

use kv_testing::process::compile_preload;
use tempfile::TempDir;

use crate::lock::lock;

const SOURCES: &str = env!("CARGO_MANIFEST_DIR");

/// The reason why a test cannot run on this machine.
#[derive(Debug)]
pub struct Skip(pub String);

impl Skip {
    /// Any other error fails the test.
    pub fn if_unsupported(error: io::Error) -> Skip {
        assert_eq!(error.kind(), io::ErrorKind::Unsupported, "{error}");
        Skip(error.to_string())
    }
}

/// The compiled preload library.
pub struct PowerLoss {
    directory: TempDir,
}

impl PowerLoss {
    pub fn build() -> Result<PowerLoss, Skip> {
        let directory = TempDir::new().expect("a temporary directory");
        let sources = ["powerloss/dirty.c", "powerloss/shadow.c", "powerloss/hooks.c"];
        compile(&sources, &directory.path().join("powerloss.so"))?;
        Ok(PowerLoss { directory })
    }

    /// The environment to start a process with. Creates the shadow if it is missing, treating everything in `root` as
    /// durable. Both must be on one file system, and the shadow must be outside the root.
    pub fn environment(&self, root: &Path, shadow: &Path) -> io::Result<[(&'static str, OsString); 3]> {
        if !shadow.exists() {
            make_shadow(root, shadow)?;
        }
        Ok([
            ("LD_PRELOAD", self.directory.path().join("powerloss.so").into()),
            ("POWERLOSS_ROOT", root.into()),
            ("POWERLOSS_SHADOW", shadow.into()),
        ])
    }
}

/// Compiles a preload library with `cc`. A missing compiler skips the test; a compile error fails it.
pub fn compile(sources: &[&str], library: &Path) -> Result<(), Skip> {
    // Each library is compiled once for all tests.
    static COMPILED: Mutex<BTreeMap<Vec<PathBuf>, Vec<u8>>> = Mutex::new(BTreeMap::new());
    let sources = Vec::from_iter(sources.iter().map(|name| Path::new(SOURCES).join(name)));
    let mut compiled = lock(&COMPILED);
    if let Some(bytes) = compiled.get(&sources) {
        fs::write(library, bytes).unwrap();
    } else {
        compile_preload(&sources, library).map_err(Skip::if_unsupported)?;
        compiled.insert(sources, fs::read(library).unwrap());
    }
    Ok(())
}

/// Replaces the files under `root` with their durable versions, keeping directories. Every process that used the root
/// must have exited. Fails if one of them did something that the library cannot track.
pub fn cut(root: &Path, shadow: &Path) -> io::Result<()> {
    if let Ok(trouble) = fs::read_to_string(shadow.join("trouble")) {
        return Err(io::Error::other(format!("the shadow is not to be relied on: {trouble}")));
    }
    for file in files_below(root)? {
        fs::remove_file(root.join(file))?;
    }
    let tree = shadow.join("tree");
    for file in files_below(&tree)? {
        let (from, to) = (tree.join(&file), root.join(&file));
        fs::create_dir_all(to.parent().expect("a file below the root has a parent"))?;
        copy(&from, &to)?;
    }
    fs::remove_dir_all(shadow)?;
    make_shadow(root, shadow)
}

/// Creates a shadow in which everything in `root` is durable.
fn make_shadow(root: &Path, shadow: &Path) -> io::Result<()> {
    let (tree, inodes) = (shadow.join("tree"), shadow.join("inodes"));
    fs::create_dir_all(&tree)?;
    fs::create_dir_all(&inodes)?;
    for file in files_below(root)? {
        let (real, durable) = (root.join(&file), tree.join(&file));
        let inode = inodes.join(inode_name(&real)?);
        if !inode.exists() {
            copy(&real, &inode)?;
        }
        fs::create_dir_all(durable.parent().expect("a file below the root has a parent"))?;
        fs::hard_link(inode, durable)?;
    }
    Ok(())
}

/// The file name of an inode's durable content. Must match `shadow.c`.
fn inode_name(file: &Path) -> io::Result<String> {
    let metadata = fs::metadata(file)?;
    let born = metadata.created()?.duration_since(UNIX_EPOCH).map_err(io::Error::other)?;
    Ok(format!("{}-{}-{}", metadata.ino(), born.as_secs(), born.subsec_nanos()))
}

/// All entries except directories, relative to `directory`.
fn files_below(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let (mut found, mut left) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(place) = left.pop() {
        for entry in fs::read_dir(directory.join(&place))? {
            let entry = entry?;
            let place = place.join(entry.file_name());
            if entry.file_type()?.is_dir() { left.push(place) } else { found.push(place) }
        }
    }
    Ok(found)
}

/// Copies content and mode. Runs of zeros become holes, because journals are preallocated.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let (mut source, mut target) = (File::open(from)?, File::create_new(to)?);
    let mut chunk = vec![0; 64 << 10];
    loop {
        let bytes = source.read(&mut chunk)?;
        if bytes == 0 {
            break;
        }
        if chunk[..bytes].iter().all(|&b| b == 0) {
            target.seek_relative(bytes as i64)?;
        } else {
            target.write_all(&chunk[..bytes])?;
        }
    }
    target.set_len(source.stream_position()?)?;
    target.set_permissions(source.metadata()?.permissions())
}
