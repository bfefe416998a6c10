//! The command-line client and administration tool.

fn main() -> std::process::ExitCode {
    kv_cli::main()
}
