//! Runs the node, and admits Redis clients once its databases are prepared.

use std::convert::Infallible;
use std::io;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kv_cli_runtime::quoted;
use kv_client::{Builder, Client};
use kv_config::{EngineKind, Settings};
use kv_daemon::server::OpenedRedis;
use kv_daemon::{advice, open_files};
use kv_listener::Frontend;
use kv_node::NodeHandle;
use kv_node::runtime::tasks;
use kv_node::stats::workload::ENTRIES_MAX;
use kv_redis::Standalone;
use kv_termination::signals;
use tokio::sync::watch;
use tokio::time::timeout;

use super::directory::Directory;
use super::dump::{self, Dump};
use super::error::Result;
use super::listeners::Listeners;
use super::options::Options;
use super::persistence::files::Files;
use super::persistence::saver::Saver;
use super::process::Process;
use super::{access, databases, persistence};

/// The node answers slowly while it builds a large collection.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Parts {
    pub options: Options,
    pub listeners: Listeners,
    pub process: Process,
    /// Its lock is released last.
    pub directory: Arc<Directory>,
}

struct Server {
    parts: Arc<Parts>,
    dump: Dump,
    standalone: Arc<Standalone>,
    failure: OnceLock<String>,
    /// Has a receiver while the node must keep running for the save at a stop.
    serving: watch::Sender<()>,
    /// Set if the node has stopped so that a dump can replace its store.
    must_reload: AtomicBool,
    /// Set once the store has worked, so that a later failure needs no rescue.
    is_store_usable: AtomicBool,
    /// A node that restarts within the process keeps what `CONFIG SET` has changed.
    is_configured: AtomicBool,
}

pub fn run(mut settings: Settings, mut dump: Dump, parts: Parts) -> ExitCode {
    let options = &parts.options;
    if parts.directory.is_in_memory() {
        log::warn!(
            "kv-server {} keeps its data in memory only, because {} is read-only and Redis would not save either",
            env!("CARGO_PKG_VERSION"),
            options.dir.display()
        );
    } else {
        log::info!("kv-server {} keeps its data in {}", env!("CARGO_PKG_VERSION"), parts.directory.path.display());
    }
    if !options.without_effect.is_empty() {
        log::warn!("these directives have no effect: {}", Vec::from_iter(options.without_effect.clone()).join(", "));
    }
    let mut warnings = settings.warnings();
    settings.node.resp.password.clone_from(&options.password);
    warnings.extend(open_files::raise_limit(&mut settings.node));
    if let Some(relaxed) = options.relaxed_fsync.filter(|_| settings.node.storage.engine != EngineKind::Memory) {
        relaxed.log_difference(settings.node.storage.sync, parts.directory.path.clone());
    }
    for warning in warnings.iter().chain(&options.module_warnings) {
        log::warn!("{warning}");
    }

    let parts = Arc::new(parts);
    let failure = loop {
        match run_node(settings.clone(), dump, &parts) {
            Ok(false) => return ExitCode::SUCCESS,
            Ok(true) => {}
            Err(failure) => break failure,
        }
        match dump::prepare(&parts.options, &parts.directory) {
            Ok(next @ Dump::Pending(_)) => dump = next,
            Ok(_) => break "the files have changed during the start; start again".into(),
            Err(failure) => break failure,
        }
    };
    parts.process.report_failure(&failure);
    ExitCode::FAILURE
}

/// Returns whether the node has stopped so that a dump can replace its store.
fn run_node(settings: Settings, dump: Dump, parts: &Arc<Parts>) -> Result<bool> {
    let options = &parts.options;
    let standalone = Standalone {
        hides_cluster: !options.expects_cluster(),
        replicas_min: options.replicas_min.into(),
        access: access::settings(options, &parts.directory),
        persistence: persistence::settings(options, &parts.directory),
        is_protected: options.is_protected,
        parameters: parameters(options),
        is_stopping: watch::Sender::new(false),
    };
    let server = Arc::new(Server {
        parts: parts.clone(),
        dump,
        standalone: standalone.into(),
        failure: OnceLock::new(),
        serving: watch::Sender::new(()),
        must_reload: AtomicBool::new(false),
        is_store_usable: AtomicBool::new(false),
        is_configured: AtomicBool::new(false),
    });
    let open = |frontend: &Frontend, stop| server.clone().open(frontend, stop);
    let stop = &mut || Box::pin(server.until_stopped()) as _;
    let hooks = kv_daemon::server::StartHooks { open_redis: Some(&open), before_clients: None };
    let result = kv_daemon::process::run_with_restarts(settings, hooks, &mut |_| (), stop);
    let data = server.parts.directory.data();
    let failure = server.failure.get().map(|failure| match server.is_store_usable.load(Ordering::SeqCst) {
        true => failure.clone(),
        false => advice::with_advice(failure, &data),
    });
    match failure.or(result.err().map(|error| advice::explain(&error, &data))) {
        Some(failure) => Err(failure),
        None => Ok(server.must_reload.load(Ordering::SeqCst)),
    }
}

fn parameters(options: &Options) -> Vec<(&'static str, String)> {
    vec![
        ("bind", options.bind.join(" ")),
        ("dbfilename", options.dump.display().to_string()),
        ("dir", options.dir.display().to_string()),
        ("port", options.port.to_string()),
        ("protected-mode", if options.is_protected { "yes" } else { "no" }.into()),
        ("tls-port", options.tls.port.to_string()),
        ("unixsocket", options.unix_socket.clone().unwrap_or_default().display().to_string()),
    ]
}

impl Server {
    async fn until_stopped(&self) -> io::Result<()> {
        let mut is_stopping = self.standalone.is_stopping.subscribe();
        tokio::select! {
            biased;
            result = signals::told_to_stop() => result?,
            _ = is_stopping.wait_for(|is_stopping| *is_stopping) => {}
        }
        self.standalone.is_stopping.send_replace(true);
        self.serving.closed().await;
        Ok(())
    }

    /// The Redis listeners learn of the node later than the native one, through which it is prepared. They also close
    /// earlier, so that the last dump has every write.
    fn open(self: Arc<Server>, frontend: &Frontend, mut stop: watch::Receiver<bool>) -> io::Result<OpenedRedis> {
        let (prepared, receiver) = watch::channel(None);
        let mut frontend = frontend.clone();
        let started = std::mem::replace(&mut frontend.node, receiver);
        let listeners = &self.parts.listeners;
        let (clients, clients_stop) = watch::channel(false);
        kv_redis::listener::open_all(&frontend, listeners.register()?, Some(self.standalone.clone()), clients_stop);
        let port = listeners.address().map(|address| address.port());
        let opened = OpenedRedis { port, node: frontend.node.clone() };
        tasks::spawn(async move {
            let result = tokio::select! {
                biased;
                _ = stop.changed() => Ok(()),
                result = self.serve(started, &frontend, &prepared, &clients) => result,
            };
            if let Err(failure) = result {
                self.failure.get_or_init(|| failure);
                self.standalone.is_stopping.send_replace(true);
            }
            // The node waits for `stop` to be dropped, and so for the clients.
            clients.send_replace(true);
            prepared.send_replace(None);
            clients.closed().await;
            drop(stop);
        });
        Ok(opened)
    }

    /// Returns when the node may stop.
    async fn serve(
        &self,
        mut started: watch::Receiver<Option<NodeHandle>>,
        frontend: &Frontend,
        prepared: &watch::Sender<Option<NodeHandle>>,
        clients: &watch::Sender<bool>,
    ) -> Result<()> {
        let Parts { options, listeners, directory, process } = &*self.parts;
        let Ok(Some(node)) = started.wait_for(Option::is_some).await.map(|node| node.clone()) else {
            return std::future::pending().await;
        };
        // It is not known how the other port is mapped to an advertised address.
        if node.config.node.resp.advertise.is_none() {
            node.redis.discovery.ports.get_or_init(|| listeners.ports());
            node.redis.discovery.has_tls_master.store(options.tls.is_master, Ordering::Relaxed);
        }
        frontend.reception.wait_for("preparing the databases".into());
        if !self.load(&node).await? {
            self.must_reload.store(true, Ordering::SeqCst);
            self.standalone.is_stopping.send_replace(true);
            return Ok(());
        }
        let client = admin_client(&node).tls(directory.admin_certificate());
        let is_migrated = self.configure(&node, &client).await?;
        let saver = self.saver(&node, client.clone());
        saver.resume()?;
        if let Err(error) = saver.check_for_loss().await {
            log::error!("cannot compare the store with its last dump: {error}");
        }
        if let Err(error) = saver.share_version().await {
            log::warn!("restart this node before it grows, or the others may write dumps for another server: {error}");
        }
        saver.guard_aof().await;
        let _serving = self.serving.subscribe();
        prepared.send_replace(Some(node.clone()));
        process.report_ready();

        let close_clients = async {
            _ = self.standalone.is_stopping.subscribe().wait_for(|is_stopping| *is_stopping).await;
            process.report_stopping();
            clients.send_replace(true);
            timeout(Duration::from_millis(node.config.node.timing.drain_timeout_ms), clients.closed()).await.is_ok()
        };
        let migrate = async {
            if !is_migrated {
                databases::migrate_cluster(options, directory, &node, &client).await;
            }
            std::future::pending::<Infallible>().await
        };
        // A client may be waiting for its `SAVE`.
        let are_clients_gone = tokio::select! {
            biased;
            are_gone = close_clients => are_gone,
            never = saver.serve() => match never {},
            never = migrate => match never {},
        };
        process.report_slow_step(Some("Saving the dump".into()));
        let result = saver.finish(are_clients_gone).await;
        process.report_slow_step(None);
        // The process may end as soon as `_serving` is dropped.
        if let Err(failure) = result {
            self.failure.get_or_init(|| failure);
        }
        Ok(())
    }

    fn saver(&self, node: &NodeHandle, client: Builder) -> Saver<'_> {
        let Parts { options, directory, .. } = &*self.parts;
        Saver::new(&self.standalone.persistence, node, directory, Files::of(options), client)
    }

    /// Returns `false` if the dump must be loaded into a new store.
    async fn load(&self, node: &NodeHandle) -> Result<bool> {
        let Parts { options, directory, process, .. } = &*self.parts;
        let hidden = directory.hidden_certificate();
        let client = admin_client(node).tls(if hidden.exists() { hidden } else { directory.admin_certificate() });
        let saver = self.saver(node, client.clone());
        match &self.dump {
            Dump::Undecided(refusal) => {
                let is_unchanged = saver.mark_if_unchanged().await;
                directory.publish_certificate()?;
                let is_unchanged = is_unchanged?;
                self.is_store_usable.store(true, Ordering::SeqCst);
                return if is_unchanged { Ok(false) } else { Err(refusal.clone()) };
            }
            Dump::Pending(source) => process.report_slow_step(Some(format!("Loading {}", source.path().display()))),
            _ => {}
        }
        databases::ensure(0, node).await?;
        self.is_store_usable.store(true, Ordering::SeqCst);
        // As in Redis, `maxmemory` does not limit what is loaded.
        if self.dump.load(options, directory, node, &client, &saver).await? {
            let keys = node.group_reports().await.iter().map(|report| report.keys).sum();
            self.standalone.persistence.state().loaded_keys = keys;
        }
        directory.publish_certificate().map(|()| true)
    }

    /// Returns the result of [`databases::configure`].
    async fn configure(&self, node: &NodeHandle, client: &Builder) -> Result<bool> {
        let Parts { options, directory, .. } = &*self.parts;
        log::info!("to manage this node: kv-cli --node-dir {} status", quoted(directory.path.display().to_string()));
        let is_migrated = databases::configure(options, directory, node, client).await?;
        if !self.is_configured.swap(true, Ordering::SeqCst) {
            databases::undo_config_set(options, directory, node, client).await?;
        }
        dump::migrate(options, directory)?;
        access::configure(options, directory, node).await?;
        if let Some(threshold_us) = options.slow_threshold_us {
            node.stats.workload.slow.set_threshold_us(threshold_us);
        }
        if let Some(entries) = options.slow_entries {
            node.stats.workload.slow.set_capacity(entries.min(ENTRIES_MAX));
        }
        Ok(is_migrated)
    }
}

/// It still needs a certificate.
fn admin_client(node: &NodeHandle) -> Builder {
    let client = Client::builder().servers([&node.config.node.advertise]).timeout(CLIENT_TIMEOUT);
    client.connect_timeout(CLIENT_TIMEOUT).dead_after(CLIENT_TIMEOUT)
}
