//! `kv-server`: loads the configuration and runs a node until it is signalled to stop.

mod allocator;
mod args;

use std::io::{self, Write};
use std::process::ExitCode;

use allocator::Allocator;
use args::{Arguments, Command, Start};
use kv_daemon::{EXIT_MISUSE, advice, logging, memory, open_files, password, seccomp};
use kv_server_tools::{health, local_cluster, offline, recover, salvage};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    // A failed debug assertion is of little use without its values.
    if cfg!(debug_assertions) {
        kv_termination::panics::install_hook();
    } else {
        kv_termination::panics::install_hook_for_log();
    }
    memory::configure();
    seccomp::adapt();
    if let Some(arguments) = kv_standalone::arguments() {
        return kv_standalone::run(arguments);
    }
    let mut arguments = Arguments::from_process();
    let command = arguments.command.take();
    match command {
        Some(Command::Demo(demo)) => return demo.run().map_or_else(fail, |()| ExitCode::SUCCESS),
        Some(Command::Redis) => return kv_standalone::run(vec![]),
        Some(Command::Rescue(rescue)) => return rescue.run(),
        Some(Command::LocalCluster { folder }) => return local_cluster::run(&folder).unwrap_or_else(fail),
        Some(Command::Health { cluster }) => {
            return health::run(arguments.http_listen(), if cluster { health::CLUSTER } else { health::READY });
        }
        _ => {}
    }
    let Start { mut settings, log_format, password, scratch } = match arguments.start() {
        Ok(start) => start,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::from(EXIT_MISUSE);
        }
    };
    match command {
        None | Some(Command::Redis | Command::Demo(_) | Command::LocalCluster { .. } | Command::Health { .. }) => {}
        Some(Command::Rescue(_)) => {}
        Some(Command::Check) => {
            // The reader may close the pipe after the first line.
            _ = writeln!(io::stdout(), "ok\n{}", settings.summary());
            return ExitCode::SUCCESS;
        }
        Some(Command::Recover { yes }) => return offline::run(&settings, || recover::run(&settings, yes)),
        Some(Command::Salvage { snapshot, yes }) => {
            let run = if snapshot { salvage::run_for_snapshot } else { salvage::run };
            return offline::run(&settings, || run(&settings, yes));
        }
    }
    let replaces = match password.set_generated(&mut settings) {
        Ok(replaces) => replaces,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::from(EXIT_MISUSE);
        }
    };
    logging::start(settings.node.id, log_format, "");
    log::info!("kv-server {}: {}", env!("CARGO_PKG_VERSION"), settings.summary());
    if let Some(scratch) = &scratch {
        log::info!("DEV: a single node; {} is deleted when it stops", scratch.path().display());
    }
    let mut warnings = settings.warnings();
    warnings.extend(open_files::raise_limit(&mut settings.node));
    for warning in warnings {
        log::warn!("{warning}");
    }
    let data_dir = settings.node.data_dir.clone();
    let enforce_password = |node| Box::pin(password::enforce(node, replaces.clone())) as _;
    let hooks = kv_daemon::server::StartHooks { open_redis: None, before_clients: Some(&enforce_password) };
    match kv_daemon::process::run_with_hooks(settings, hooks) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log::error!("{}", advice::explain(&error, &data_dir));
            ExitCode::FAILURE
        }
    }
}

fn fail(error: io::Error) -> ExitCode {
    eprintln!("error: {error}");
    ExitCode::FAILURE
}
