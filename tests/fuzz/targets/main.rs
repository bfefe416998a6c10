//! Every libFuzzer program. Its name selects the target.

#![no_main]

#[path = "../catalog.rs"]
mod catalog;
#[path = "../memory.rs"]
mod memory;
#[path = "../target.rs"]
mod target;

use std::fs;
use std::path::Path;

const NAME: &str = env!("CARGO_BIN_NAME");

libfuzzer_sys::fuzz_target!(init: plant(), |input: &[u8]| target::check(NAME, input));

/// Writes valid inputs to the initial corpus, which is the first directory on the command line.
fn plant() {
    let Some(folder) = std::env::args().skip(1).find(|argument| Path::new(argument).is_dir()) else { return };
    for (i, seed) in (target::find(NAME).seeds)().into_iter().enumerate() {
        fs::write(Path::new(&folder).join(format!("seed-{i}")), seed).expect("the folder can be written to");
    }
}
