//! The command-line client and administration tool.

#[path = "kv-server/allocator.rs"]
mod allocator;

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;

fn main() -> std::process::ExitCode {
    kv_termination::panics::install_hook();
    kv_cli::main()
}
