#![no_main]

#[path = "../fuzzer.rs"]
mod fuzzer;

libfuzzer_sys::fuzz_target!(init: fuzzer::plant("rdb"), |input: &[u8]| fuzzer::check("rdb", input));
