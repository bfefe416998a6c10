//! What all doors of a node share: whom they may let in, and where connections begin.
//!
//! Until it is known who is there a connection is a *beginning*. Finding out takes a processor's time if there is TLS: a thread beside the
//! arbiters does it then, from accepting on, so that strangers who call all the time hold up nobody who is served. Beginnings are bounded by
//! number and by time, and take none of `limits.connections_max`.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actix_rt::{Arbiter, ArbiterHandle};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::config::NodeConfig;
use crate::node::NodeHandle;
use crate::node::access::Guard;
use crate::node::bootstrap::Reception;
use crate::node::env::Env;
use crate::node::stats::{Counter, Stats};
use crate::wire::net::{Listener, Stream};
use crate::wire::tls::Transport;

/// Connections that may be at their beginning at once. One more, and the oldest of them has had its time.
pub(super) const BEGINNINGS_MAX: usize = 1024;
/// How long to wait after a failure to accept, such as no file descriptors left.
const PAUSE: Duration = Duration::from_millis(50);
/// How often the file of certificates is looked at while nobody calls.
const TEND_EVERY: Duration = Duration::from_secs(1);
/// What a stranger is told of a node that does not serve yet.
pub(super) const SEE_LOG: &str = "its log says what it waits for";

/// What a door needs to know.
#[derive(Clone)]
pub struct Door {
    /// Which nodes are let in.
    pub reception: Arc<Reception>,
    /// Who else is.
    pub guard: Arc<Guard>,
    /// The node, once it serves.
    pub node: watch::Receiver<Option<NodeHandle>>,
    /// How the node is configured.
    pub config: Arc<NodeConfig>,
    /// How connections are taken.
    pub transport: Transport,
    /// What is counted.
    pub stats: Arc<Stats>,
    /// Where connections go.
    pub env: Env,
    /// Where they begin, if not on the loop that is running. It ends with the other threads of `env`.
    thread: Option<ArbiterHandle>,
    beginnings: Arc<Beginnings>,
    /// Held by the caller whose turn it is.
    turnstile: Arc<tokio::sync::Mutex<()>>,
}

impl Door {
    /// Of a node that will serve.
    pub fn new(
        reception: Arc<Reception>,
        node: watch::Receiver<Option<NodeHandle>>,
        config: Arc<NodeConfig>,
        stats: Arc<Stats>,
        env: Env,
    ) -> Door {
        let (transport, guard) = (config.transport(), Guard::new(&config, stats.clone()));
        let thread = (transport.has_tls() && env.has_threads()).then(|| env.keep(Arbiter::new()));
        Door {
            reception,
            guard,
            node,
            config,
            transport,
            stats,
            env,
            thread,
            beginnings: Arc::default(),
            turnstile: Arc::default(),
        }
    }

    /// Runs a task where connections begin.
    pub fn spawn<T: Future<Output = ()> + 'static>(&self, task: impl FnOnce(Door) -> T + Send + 'static) {
        let door = self.clone();
        let spawn = move || drop(actix_rt::spawn(task(door)));
        match &self.thread {
            Some(thread) => _ = thread.spawn_fn(spawn),
            None => spawn(),
        }
    }

    /// Accepts connections until `stop` says so, and begins each with what `receive` makes of it.
    pub fn open<T: Future<Output = ()> + 'static>(
        &self,
        name: &'static str,
        listener: Listener,
        mut stop: watch::Receiver<bool>,
        mut receive: impl FnMut(Door, Stream, SocketAddr) -> T + Send + 'static,
    ) {
        let attach = listener.detach();
        self.spawn(move |door| async move {
            let listener = match attach() {
                Ok(listener) => listener,
                Err(error) => return log::error!("the {name} port is not served: {error}"),
            };
            loop {
                let accepted = tokio::select! {
                    biased;
                    _ = stop.changed() => return,
                    accepted = listener.accept() => accepted,
                };
                match accepted {
                    Ok((stream, from)) => {
                        door.stats.count(Counter::Connections);
                        door.take_turn().await;
                        actix_rt::spawn(door.clone().begin(name, from, Box::pin(receive(door.clone(), stream, from))));
                    }
                    Err(error) => {
                        log::error!("cannot accept a connection on the {name} port: {error}");
                        sleep(PAUSE).await;
                    }
                }
            }
        });
    }

    /// Lets one more caller begin when those who have begun have nothing to do. If more come than the thread can greet they wait here, and
    /// before the port, instead of displacing each other half-way.
    pub async fn take_turn(&self) {
        if self.thread.is_some() {
            let _turn = self.turnstile.lock().await;
            tokio::task::yield_now().await;
            // An arbiter on the same core waits for one handshake, not for as many as fit into a time slice.
            std::thread::yield_now();
        }
    }

    /// Runs the beginning of a connection, unless too many begin after it.
    pub async fn begin(self, name: &'static str, from: SocketAddr, beginning: impl Future<Output = ()>) {
        let (number, displaced) = self.beginnings.enter();
        tokio::select! {
            biased;
            () = beginning => self.beginnings.leave(number),
            _ = displaced => {
                self.lost(name, from, &io::Error::other(format!("{BEGINNINGS_MAX} later callers have yet to say who they are")));
            }
        }
    }

    /// A connection has failed at its beginning.
    pub fn lost(&self, name: &str, from: SocketAddr, error: &io::Error) {
        self.stats.count(Counter::ConnectionErrors);
        match self.transport.has_tls() {
            true => self.guard.turned_away(name, from, error),
            false => log::info!("connection from {from} closed: {error}"),
        }
    }

    /// Looks after the file of certificates and the audit log until `stop` says so: what is wrong is told also while nobody calls.
    pub async fn tend(self, mut stop: watch::Receiver<bool>) {
        let Some(tls) = &self.config.tls else { return };
        let mut told = Ok(());
        loop {
            let checked = tls.check_node(self.reception.name().as_deref().map(String::as_str));
            if let Some(bad) = checked.as_ref().err().filter(|_| checked != told) {
                log::error!(
                    "{}: nobody takes this node for one: {bad}; `kv-cli certs --renew` makes another",
                    tls.path().display()
                );
            }
            told = checked;
            self.guard.sum_up();
            if timeout(TEND_EVERY, stop.changed()).await.is_ok() {
                return;
            }
        }
    }

    /// How long a caller may take to say who he is.
    pub fn patience(&self) -> Duration {
        Duration::from_millis(self.config.limits.handshake_timeout_ms)
    }

    /// Takes a connection, encrypted if the caller begins so.
    ///
    /// # Errors
    /// If it breaks or takes too long, or the caller shows a certificate that does not count.
    pub async fn secure(&self, stream: Stream) -> io::Result<Stream> {
        timeout(self.patience(), self.transport.accept(stream)).await.unwrap_or_else(|_| {
            let reason = format!("no handshake in {} ms", self.patience().as_millis());
            Err(io::Error::new(io::ErrorKind::TimedOut, reason))
        })
    }
}

/// The last number that was given, and by their numbers the beginnings; to drop one's sender ends it.
#[derive(Default)]
struct Beginnings(Mutex<(u64, BTreeMap<u64, oneshot::Sender<()>>)>);

impl Beginnings {
    fn enter(&self) -> (u64, oneshot::Receiver<()>) {
        let ((last, open), (holds, displaced)) = (&mut *self.lock(), oneshot::channel());
        *last += 1;
        open.insert(*last, holds);
        if open.len() > BEGINNINGS_MAX {
            open.pop_first();
        }
        (*last, displaced)
    }

    fn leave(&self, number: u64) {
        self.lock().1.remove(&number);
    }

    fn lock(&self) -> MutexGuard<'_, (u64, BTreeMap<u64, oneshot::Sender<()>>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use oneshot::error::TryRecvError;

    #[test]
    fn a_slow_caller_gives_way_only_to_those_who_wait_as_well() {
        let beginnings = Beginnings::default();
        let (_, mut slow) = beginnings.enter();
        (0..2 * BEGINNINGS_MAX).for_each(|_| beginnings.leave(beginnings.enter().0));
        (1..BEGINNINGS_MAX).for_each(|_| drop(beginnings.enter()));
        assert_eq!(slow.try_recv(), Err(TryRecvError::Empty));
        beginnings.enter();
        assert_eq!(slow.try_recv(), Err(TryRecvError::Closed));
    }
}
