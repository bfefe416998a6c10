//! Checks the Makefile's benchmarks, which no test has the time to run.

use std::process::Command;

#[test]
fn every_benchmark_of_the_makefile_exists() {
    let lines = include_str!("../../Makefile").lines();
    let commands = Vec::from_iter(lines.filter_map(|line| line.strip_prefix("\t@$(BIN)/kv-bench ")));
    assert!(commands.len() > 10, "the search found only {commands:?}");
    for command in commands {
        let mut help = Command::new(env!("CARGO_BIN_EXE_kv-bench"));
        let output = help.args(command.split(' ')).arg("--help").output().unwrap();
        assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    }
}
