//! What the commands for a stopped node have in common.

use std::fmt::Display;
use std::fs;
use std::io::{self, BufRead, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::ExitCode;

use kv_config::Config;

/// `command` returns `false` if the operator declined.
pub fn run<E: Display>(config: &Config, command: impl FnOnce() -> Result<bool, E>) -> ExitCode {
    act_as_owner(&config.node.data_dir);
    match command() {
        Ok(true) => return ExitCode::SUCCESS,
        Ok(false) => println!("Nothing was changed."),
        Err(error) => eprintln!("{}", kv_daemon::advice::with_advice(&error.to_string(), &config.node.data_dir)),
    }
    ExitCode::FAILURE
}

pub fn is_confirmed(word: &str) -> bool {
    print!("Type '{word}' to continue: ");
    // An I/O error counts as declining.
    let asked = io::stdout().flush();
    let mut line = String::new();
    let answered = asked.and_then(|()| io::stdin().lock().read_line(&mut line));
    println!();
    answered.is_ok() && line.trim() == word
}

/// Keeps root from creating files that the node cannot use.
fn act_as_owner(data_dir: &Path) {
    // The directory may be a mount point that belongs to root, but the node has created this file.
    let Ok(owner) = fs::metadata(data_dir.join("lock")) else { return };
    if !rustix::process::geteuid().is_root() || owner.uid() == 0 {
        return;
    }
    // SAFETY: these calls take no pointers.
    let is_owner = unsafe { libc::setegid(owner.gid()) == 0 && libc::seteuid(owner.uid()) == 0 };
    // The owner of a container's volume may be unable to reach it by its path on the host.
    if !is_owner || data_dir.canonicalize().and_then(|path| fs::read(path.join("store.toml"))).is_err() {
        // SAFETY: as above.
        unsafe { libc::seteuid(0) };
        eprintln!("warning: running as root; afterwards, run chown -R {} {}", owner.uid(), data_dir.display());
    }
}
