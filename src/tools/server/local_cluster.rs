//! `make cluster`: runs the three nodes of a directory in the foreground, and prefixes each log line with its node.
//!
//! Ctrl-C stops all nodes and waits for them. If a node exits with an error, the others are stopped too. If it is
//! killed by a signal, they keep running, so that failover can be tried out.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, IsTerminal, PipeReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitCode;
use std::thread;

use kv_config::Config;
use kv_testing::process::ProcessCluster;

use crate::demo::{node_command, supervise};

/// The ANSI color of each node.
const COLORS: [u8; 3] = [36, 33, 35];

pub fn run(folder: &Path) -> io::Result<ExitCode> {
    let mut nodes = ProcessCluster::open(folder);
    let mut printers = BTreeMap::new();
    for (id, color) in (1..).zip(COLORS) {
        let (log, output) = io::pipe()?;
        nodes.spawn_with_output(id, node_command()?, output.into())?;
        let config = nodes.config(id);
        printers.insert(id, thread::spawn(move || print_log(id, color, log, &config)));
    }
    // Make passes its variables on.
    let quick = if std::env::var_os("QUICK").is_some_and(|value| !value.is_empty()) { " QUICK=1" } else { "" };
    let mut code = ExitCode::SUCCESS;
    supervise(nodes, &mut |nodes| {
        while let Some((id, status)) = nodes.take_exited() {
            _ = printers.remove(&id).map(|printer| printer.join());
            if let Some(signal) = status.signal() {
                report(&format!("node{id} was killed (signal {signal}); restart it with 'make run{id}{quick}'"));
            } else if let Some(status @ 1..) = status.code() {
                report(&format!("node{id} exited with status {status}; stopping the others"));
                code = ExitCode::FAILURE;
                return Ok(false);
            } else {
                report(&format!("node{id} has stopped"));
            }
        }
        Ok(!nodes.running.is_empty())
    })?;
    for (id, printer) in printers {
        _ = printer.join();
        report(&format!("node{id} has stopped"));
    }
    Ok(code)
}

fn print_log(id: u32, color: u8, log: PipeReader, config: &Path) {
    for line in BufReader::new(log).split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        print(color, &format!("node{id}"), &line);
        if id == 1
            && line.contains("ready: `kv-cli")
            && let Ok(Config { node, .. }) = Config::load(config, &Default::default())
            && let Some(redis) = node.resp.listen
        {
            report(&format!("Redis clients connect to redis://{redis}"));
        }
    }
}

fn report(text: &str) {
    print(0, "cluster", text);
}

fn print(color: u8, name: &str, text: &str) {
    let mut stdout = io::stdout();
    // The nodes must stop gracefully even if the terminal is gone.
    _ = match stdout.is_terminal() {
        true => writeln!(stdout, "\x1b[{color}m{name:7} |\x1b[0m {text}"),
        false => writeln!(stdout, "{name:7} | {text}"),
    };
}
