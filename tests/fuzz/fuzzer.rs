//! Code shared by the libFuzzer targets.

#[path = "memory.rs"]
mod memory;
#[path = "target.rs"]
mod target;

use std::fs;
use std::path::Path;

pub use target::check;

/// Writes valid inputs to the initial corpus, which is the first directory on the command line.
pub fn plant(name: &str) {
    let Some(folder) = std::env::args().skip(1).find(|argument| Path::new(argument).is_dir()) else { return };
    for (i, seed) in (target::find(name).seeds)().into_iter().enumerate() {
        fs::write(Path::new(&folder).join(format!("seed-{i}")), seed).expect("the folder can be written to");
    }
}
