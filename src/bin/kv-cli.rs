//! The command-line client and administration tool.

fn main() -> std::process::ExitCode {
    kv_termination::panics::install_hook();
    kv_cli::main()
}
