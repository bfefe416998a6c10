//! `kv-server redis`: one durable node that takes the arguments and the configuration file of `redis-server`.
//!
//! 1. `syntax` reads the directives, and `options` maps them. `unmapped` and `modules` know all others.
//! 2. The `listeners` are bound, and the node gets its configuration and certificates in its `directory`. Its
//!    native port always requires the administrator's certificate, so only the Redis ports follow Redis's rules.
//! 3. The `process` detaches if it should, and runs the `node`.
//! 4. Redis clients wait until it has loaded a `dump` and applied the settings of the `databases`.
//! 5. While it runs and when it stops, `persistence` writes dumps.

mod access;
mod databases;
mod directory;
mod dump;
mod error;
mod fsync;
mod listeners;
mod modules;
mod node;
mod options;
mod persistence;
mod process;
mod syntax;
#[cfg(test)]
mod tests;
mod title;
mod unmapped;

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use kv_daemon::{EXIT_MISUSE, advice};
use kv_redis::REDIS_VERSION;

use self::directory::Directory;
use self::error::{Result, in_file};
use self::listeners::Listeners;
use self::options::Options;
use self::process::Process;

pub const HELP: &str = "\
Run one durable node in place of redis-server. All its databases are transactional.

Usage: kv-server redis [FILE] [--DIRECTIVE VALUE...]... [-]

FILE is a redis.conf, and - reads one from standard input. Each directive is also an option, which overrides the file. \
The log lists those that have no effect. A link to kv-server that is named redis-server or valkey-server does the same.

Common options:
  --port PORT             [default: 6379]
  --bind ADDRESS...       [default: all; without a password, only local clients are accepted]
  --dir FOLDER            The data is in FOLDER/dump.kv. It loads and saves FOLDER/dump.rdb [default: .]
  --requirepass PASSWORD
  --daemonize yes         Returns when the server is ready
  --help, --version

Options of KV:
  --kv-http HOST:PORT     The HTTPS port for metrics, health checks and the console [default: none]
  --kv-listen HOST:PORT   The port for kv-cli and other nodes [default: a free local port]
  --kv-join HOST:PORT...  Join the cluster of these nodes
  --kv-set KEY VALUE      Set any key of a node file, such as storage.memory_bytes
  --new-disk              Start empty although the node's data is lost

Exit codes: 0 after SHUTDOWN or SIGTERM, 2 for an invalid configuration, and 1 for other failures.";

/// The arguments for [`run`], if the program was started as `redis-server`, `valkey-server` or `kv-server redis`.
pub fn arguments() -> Option<Vec<OsString>> {
    let mut arguments = env::args_os();
    let program = PathBuf::from(arguments.next()?);
    let is_link = program.ends_with("redis-server") || program.ends_with("valkey-server");
    (is_link || arguments.next()? == "redis").then(|| arguments.collect())
}

pub fn run(arguments: Vec<OsString>) -> ExitCode {
    match arguments.first().and_then(|first| first.to_str()) {
        Some("-h" | "--help") => println!("{HELP}"),
        // Test fixtures parse this line.
        Some("-v" | "--version") => println!("Redis server v={REDIS_VERSION} kv={}", env!("CARGO_PKG_VERSION")),
        _ => {
            return match read_options(arguments) {
                Ok(options) => start(options).unwrap_or_else(|message| fail(&message, ExitCode::FAILURE)),
                Err(message) => fail(&message, EXIT_MISUSE.into()),
            };
        }
    }
    ExitCode::SUCCESS
}

fn read_options(arguments: Vec<OsString>) -> Result<Options> {
    let directives = syntax::read(arguments)?;
    let mut options = Options::of(&directives)?;
    options.persistence.note_renamed_commands(&directives);
    Ok(options)
}

fn fail(message: &str, code: ExitCode) -> ExitCode {
    eprintln!("error: {message}");
    code
}

fn start(mut options: Options) -> Result<ExitCode> {
    title::replace(&options);
    env::set_current_dir(&options.dir).map_err(in_file(&options.dir))?;
    options.dir = env::current_dir().map_err(in_file(&options.dir))?;
    let listeners = Listeners::bind(&options)?;
    let directory = Directory::lock(&options)?;
    let with_advice = |error: String| advice::with_advice(&error, &directory.data());
    let dump = dump::prepare(&options, &directory).map_err(with_advice)?;
    // The default is often small, or in memory.
    _ = tempfile::env::override_temp_dir(&directory.path);
    let settings = match directory.settings(&options, listeners.address()) {
        Ok(settings) => settings,
        Err(message) if message.contains("node1.pem") => {
            return Ok(fail(&format!("{message}\n{}", directory.certificate_advice()), EXIT_MISUSE.into()));
        }
        Err(message) if options.keys.is_empty() => return Ok(fail(&with_advice(message), EXIT_MISUSE.into())),
        Err(message) => return Ok(fail(&message, EXIT_MISUSE.into())),
    };
    let process = Process::start(&options)?;
    Ok(node::run(settings, dump, node::Parts { options, listeners, directory: directory.into(), process }))
}
