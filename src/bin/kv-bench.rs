//! The benchmarks.

fn main() -> std::process::ExitCode {
    kv_bench::main()
}
