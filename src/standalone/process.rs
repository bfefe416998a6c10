//! What init systems expect of `redis-server`: detaching, a PID file, a log file and a notice of readiness.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;
use std::{env, process, thread};

use kv_core::id::NodeId;
use kv_core::sync::lock;
use libc::{STDERR_FILENO, STDIN_FILENO, STDOUT_FILENO};

use super::error::{Result, in_file};
use super::options::Options;
use kv_daemon::logging::{self, LogFormat};

/// logrotate renames the log of Redis without a signal.
const REOPEN_INTERVAL: Duration = Duration::from_secs(5);
/// The log names users and clients, so other accounts may not read it. The umask can only restrict this further.
const LOG_MODE: u32 = 0o640;
const READY: &str = "READY=1";
/// Asks systemd to wait for another 30 seconds.
const EXTEND_TIMEOUT: &str = "EXTEND_TIMEOUT_USEC=30000000";
const EXTEND_INTERVAL: Duration = Duration::from_millis(500);

/// The status of the step for which systemd's timeout is extended, and the signal of its change.
type SlowStep = (Mutex<Option<String>>, Condvar);

pub struct Process {
    /// Until the server is ready: the pipe to the waiting parent, or else the original standard error.
    starter: Mutex<Option<File>>,
    is_daemon: bool,
    has_log_file: bool,
    systemd: Option<String>,
    slow_step: Arc<SlowStep>,
    pid_file: Option<PathBuf>,
}

impl Process {
    /// No other thread may exist yet. In the parent of a daemon, this never returns.
    pub fn start(options: &Options) -> Result<Process> {
        let log = options.log_file.as_ref().map(|path| open_log(path).map_err(in_file(path))).transpose()?;
        let systemd = env::var("NOTIFY_SOCKET").ok().filter(|_| options.notifies_systemd);
        let is_daemon = options.daemonizes && systemd.is_none();
        let starter = if is_daemon { daemonize() } else { io::stderr().as_fd().try_clone_to_owned() };
        let starter = starter.map_err(|error| format!("cannot start the process: {error}"))?;
        // Without a file, Redis logs to standard output.
        redirect(STDERR_FILENO, log.as_ref().map_or(io::stdout().as_fd(), File::as_fd))
            .map_err(|error| format!("cannot log: {error}"))?;
        let id = if options.join.is_empty() { NodeId(1) } else { NodeId::NONE };
        kv_cli_runtime::key_names::hide();
        logging::start(id, LogFormat::Text, options.log_filter);
        if let Some(path) = options.log_file.clone().filter(|path| path.is_file()) {
            thread::spawn(move || keep_reopening(&path));
        }
        let pid_file = options.pid_file.clone().filter(|path| {
            let written = fs::write(path, format!("{}\n", process::id()));
            written.inspect_err(|error| log::warn!("cannot write the pidfile {}: {error}", path.display())).is_ok()
        });
        let has_log_file = options.log_file.is_some();
        let slow_step = Arc::new((Mutex::new(Some("Starting".into())), Condvar::new()));
        if let Some(socket) = systemd.clone() {
            let slow_step = slow_step.clone();
            thread::spawn(move || keep_extending(&socket, &slow_step));
        }
        Ok(Process { starter: Some(starter.into()).into(), is_daemon, has_log_file, systemd, slow_step, pid_file })
    }

    /// systemd shows the status, and does not time out until it is `None`.
    pub fn report_slow_step(&self, status: Option<String>) {
        *lock(&self.slow_step.0) = status;
        self.slow_step.1.notify_one();
    }

    pub fn report_stopping(&self) {
        self.notify("STOPPING=1");
    }

    fn notify(&self, message: &str) {
        if let Some(Err(error)) = self.systemd.as_deref().map(|socket| notify(socket, message)) {
            log::warn!("cannot notify systemd: {error}");
        }
    }

    pub fn report_ready(&self) {
        // Test fixtures wait for these words.
        log::info!("Ready to accept connections");
        if let Some(mut parent) = lock(&self.starter).take().filter(|_| self.is_daemon) {
            _ = parent.write_all(READY.as_bytes());
        }
        self.report_slow_step(None);
        self.notify(&format!("{READY}\nSTATUS=Ready to accept connections"));
    }

    pub fn report_failure(&self, message: &str) {
        let starter = lock(&self.starter).take();
        if self.has_log_file || starter.is_none() {
            log::error!("{message}");
        }
        if let Some(mut starter) = starter {
            _ = writeln!(starter, "error: {message}");
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(path) = &self.pid_file {
            _ = fs::remove_file(path);
        }
    }
}

fn redirect(stream: RawFd, to: impl AsFd) -> io::Result<()> {
    // SAFETY: no object owns the descriptor of a standard stream, and it stays open.
    if unsafe { libc::dup2(to.as_fd().as_raw_fd(), stream) } < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

fn open_log(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).mode(LOG_MODE).open(path)
}

fn keep_reopening(path: &Path) {
    loop {
        thread::sleep(REOPEN_INTERVAL);
        // After an error, the log stays in the old file.
        _ = open_log(path).and_then(|log| redirect(STDERR_FILENO, log));
    }
}

/// Returns the child's end of a pipe. The parent waits for its report, so that its exit code is that of the start.
fn daemonize() -> io::Result<OwnedFd> {
    let (mut reader, writer) = io::pipe()?;
    // SAFETY: the process has one thread, so the child inherits no lock that is held.
    match unsafe { libc::fork() } {
        ..0 => Err(io::Error::last_os_error()),
        0 => {
            rustix::process::setsid()?;
            let null = File::options().read(true).write(true).open("/dev/null")?;
            redirect(STDIN_FILENO, &null)?;
            redirect(STDOUT_FILENO, &null)?;
            Ok(writer.into())
        }
        _ => {
            drop(writer);
            let mut report = String::new();
            _ = reader.read_to_string(&mut report);
            match &*report {
                READY => process::exit(0),
                "" => eprintln!("error: the server stopped before it was ready; see its logfile"),
                _ => eprint!("{report}"),
            }
            process::exit(1)
        }
    }
}

fn keep_extending(socket: &str, (status, changed): &SlowStep) {
    loop {
        // The lock is held during the notice, so that it cannot follow the one of readiness.
        let Ok(status) = changed.wait_while(lock(status), |status| status.is_none()) else { return };
        _ = notify(socket, &format!("{EXTEND_TIMEOUT}\nSTATUS={}", status.as_deref().unwrap_or_default()));
        drop(status);
        thread::sleep(EXTEND_INTERVAL);
    }
}

fn notify(socket: &str, message: &str) -> io::Result<usize> {
    let address = match socket.strip_prefix('@') {
        Some(name) => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(EXTEND_INTERVAL))?;
    sender.send_to_addr(message.as_bytes(), &address)
}
