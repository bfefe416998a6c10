//! Runs the node, and admits Redis clients once its databases are prepared.

use std::io;
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kv_client::Client;
use kv_common::signals;
use kv_config::Settings;
use kv_frontend::Frontend;
use kv_node::NodeHandle;
use kv_node::runtime::tasks;
use kv_node::stats::workload::ENTRIES_MAX;
use kv_redis::{Behavior, Standalone};
use kv_tooling::quoted;
use tokio::sync::watch;

use super::directory::Directory;
use super::dump::Dump;
use super::listeners::Listeners;
use super::options::Options;
use super::process::Process;
use super::{Result, access, databases, memory, persistence};
use crate::{files, rescue};

/// The node answers slowly while it builds a large collection.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Parts {
    pub options: Options,
    pub listeners: Listeners,
    pub process: Process,
    pub dump: Dump,
    /// Its lock is released last.
    pub directory: Directory,
}

struct Server {
    parts: Parts,
    standalone: Arc<Standalone>,
    failure: OnceLock<String>,
}

pub fn run(mut settings: Settings, parts: Parts) -> ExitCode {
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
    if options.behavior == Behavior::Released {
        log::info!("this directory keeps the behavior of release 0.1.6; `kv-behavior redis` switches it");
    }
    if !options.without_effect.is_empty() {
        log::warn!("these directives have no effect: {}", Vec::from_iter(options.without_effect.clone()).join(", "));
    }
    let mut warnings = settings.warnings();
    settings.configure(|config| {
        config.node.resp.password.clone_from(&options.password);
        warnings.extend(files::raise_limit(&mut config.node));
    });
    for warning in warnings {
        log::warn!("{warning}");
    }

    let standalone = Standalone {
        behavior: options.behavior,
        hides_cluster: options.behavior == Behavior::Redis && !options.expects_cluster(),
        replicas_min: options.replicas_min.into(),
        access: access::settings(options),
        memory: memory::settings(options),
        persistence: persistence::settings(options),
        is_protected: options.is_protected && options.password.is_none(),
        parameters: parameters(options),
        is_stopping: watch::Sender::new(false),
    };
    let server = Arc::new(Server { parts, standalone: standalone.into(), failure: OnceLock::new() });
    let open = |frontend: &Frontend, stop| server.clone().open(frontend, stop);
    let stop = &mut || Box::pin(server.until_stopped()) as _;
    let result = kv_api::process::run_with_restarts(settings, Some(&open), &mut |_| (), stop);
    let data = server.parts.directory.data();
    let failure = server.failure.get().map(|failure| rescue::with_advice(failure, &data));
    let Some(failure) = failure.or(result.err().map(|error| rescue::explain(&error, &data))) else {
        return ExitCode::SUCCESS;
    };
    server.parts.process.report_failure(&failure);
    ExitCode::FAILURE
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
            result = signals::told_to_stop() => result,
            _ = is_stopping.wait_for(|is_stopping| *is_stopping) => Ok(()),
        }
    }

    /// The Redis listeners learn of the node later than the native one, through which it is prepared.
    fn open(self: Arc<Server>, frontend: &Frontend, mut stop: watch::Receiver<bool>) -> io::Result<Option<u16>> {
        let (prepared, receiver) = watch::channel(None);
        let mut frontend = frontend.clone();
        let started = std::mem::replace(&mut frontend.node, receiver);
        let listeners = &self.parts.listeners;
        kv_redis::listener::open_all(&frontend, listeners.register()?, Some(self.standalone.clone()), stop.clone());
        let port = listeners.address().map(|address| address.port());
        tasks::spawn(async move {
            let result = tokio::select! {
                biased;
                _ = stop.changed() => return,
                result = self.prepare(started, &frontend) => result,
            };
            match result {
                Ok(node) => {
                    prepared.send_replace(Some(node));
                    self.parts.process.report_ready();
                    _ = stop.changed().await;
                    prepared.send_replace(None);
                }
                Err(failure) => {
                    self.failure.get_or_init(|| failure);
                    self.standalone.is_stopping.send_replace(true);
                }
            }
        });
        Ok(port)
    }

    async fn prepare(
        &self,
        mut started: watch::Receiver<Option<NodeHandle>>,
        frontend: &Frontend,
    ) -> Result<NodeHandle> {
        let Parts { options, directory, dump, .. } = &self.parts;
        let Ok(Some(node)) = started.wait_for(Option::is_some).await.map(|node| node.clone()) else {
            return std::future::pending().await;
        };
        let address = &node.config.node.advertise;
        let certificate = directory.admin_certificate();
        frontend.reception.wait_for("preparing the databases".into());
        let client = Client::builder().servers([address]).tls(certificate).timeout(CLIENT_TIMEOUT);
        let client = client.connect_timeout(CLIENT_TIMEOUT).dead_after(CLIENT_TIMEOUT);
        databases::ensure(0, &node, &client).await?;
        // As in Redis, `maxmemory` does not limit what is loaded.
        dump.load(directory, client.clone().tls(directory.hidden_certificate()), options.memory.databases).await?;
        directory.publish_certificate()?;
        log::info!("to manage this node: kv-cli --node-dir {} status", quoted(directory.path.display().to_string()));
        databases::configure(options, directory, &node, &client).await?;
        access::configure(options, &node, &client).await?;
        if let Some(threshold_us) = options.slow_threshold_us {
            node.stats.workload.slow.set_threshold_us(threshold_us);
        }
        if let Some(entries) = options.slow_entries {
            node.stats.workload.slow.set_capacity(entries.min(ENTRIES_MAX));
        }
        Ok(node)
    }
}
