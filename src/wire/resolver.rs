//! Resolves host names without tying connections to the speed of DNS.
//!
//! A lookup runs on a thread of its own, so it outlives the connection attempt that started it and never delays the
//! exit of a runtime. All callers share one lookup per name. While a lookup is slow, callers use the previous answer.
//! A failed lookup discards that answer, because the address may have passed to another machine.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{io, thread};

use kv_core::sync::lock;
use tokio::sync::watch;
use tokio::time::timeout;

/// An answer is used this long without a new lookup, so that a burst of connections costs one.
const FRESH_FOR: Duration = Duration::from_millis(500);
/// How long a caller waits for a lookup if there is a previous answer.
const REFRESH_WAIT: Duration = Duration::from_millis(100);
/// How long a caller waits otherwise. An unresponsive name server typically costs 5 s.
const FIRST_WAIT: Duration = Duration::from_secs(12);
/// Beyond this many names, the previous answers are dropped.
const NAMES_MAX: usize = 4096;

pub static SYSTEM: Resolver = Resolver::new(|host| Ok((host, 0).to_socket_addrs()?.collect()));

type Answer = Result<Vec<SocketAddr>, String>;

pub struct Resolver {
    look_up: fn(&str) -> io::Result<Vec<SocketAddr>>,
    names: Mutex<BTreeMap<String, Name>>,
}

#[derive(Default)]
struct Name {
    previous: Option<(Instant, Vec<SocketAddr>)>,
    running: Option<watch::Receiver<Option<Answer>>>,
}

impl Resolver {
    const fn new(look_up: fn(&str) -> io::Result<Vec<SocketAddr>>) -> Resolver {
        Resolver { look_up, names: Mutex::new(BTreeMap::new()) }
    }

    /// The socket addresses of `host:port`.
    pub async fn resolve(&'static self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let (host, port) = split(address).ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidInput, format!("'{address}' is not of the form host:port"))
        })?;
        let mut found = self
            .answer(host)
            .await
            .map_err(|reason| io::Error::new(io::ErrorKind::NotFound, format!("cannot resolve {host}: {reason}")))?;
        found.iter_mut().for_each(|found| found.set_port(port));
        Ok(found)
    }

    /// Whether connections to `host:port` are waiting for a lookup.
    pub fn is_waiting(&self, address: &str) -> bool {
        let names = lock(&self.names);
        let name = split(address).and_then(|(host, _)| names.get(host));
        name.is_some_and(|name| name.running.is_some() && name.previous.is_none())
    }

    async fn answer(&'static self, host: &str) -> Answer {
        let (mut running, previous) = {
            let mut names = lock(&self.names);
            if names.len() > NAMES_MAX {
                names.retain(|_, name| name.running.is_some());
            }
            let name = names.entry(host.into()).or_default();
            if let Some((_, found)) = name.previous.as_ref().filter(|(at, _)| at.elapsed() < FRESH_FOR) {
                return Ok(found.clone());
            }
            let running = match &name.running {
                Some(running) => running.clone(),
                None => name.running.insert(self.start(host.into()).map_err(|error| error.to_string())?).clone(),
            };
            (running, name.previous.as_ref().map(|(_, found)| found.clone()))
        };
        let wait = if previous.is_some() { REFRESH_WAIT } else { FIRST_WAIT };
        let answer = timeout(wait, async { running.wait_for(Option::is_some).await.ok()?.clone() }).await;
        let late = || previous.ok_or_else(|| format!("no answer from DNS within {} s", wait.as_secs()));
        answer.ok().flatten().unwrap_or_else(late)
    }

    fn start(&'static self, host: String) -> io::Result<watch::Receiver<Option<Answer>>> {
        let (sender, receiver) = watch::channel(None);
        thread::Builder::new().name("resolver".into()).spawn(move || {
            let answer = (self.look_up)(&host).map_err(|error| {
                error.to_string().trim_start_matches("failed to lookup address information: ").to_lowercase()
            });
            let previous = answer.clone().ok().map(|found| (Instant::now(), found));
            lock(&self.names).insert(host, Name { previous, running: None });
            sender.send_replace(Some(answer));
        })?;
        Ok(receiver)
    }
}

fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use std::sync::Condvar;

    use super::*;

    /// The next answer: the last byte of a loopback address, or 0 for a failure. A lookup blocks until there is one.
    static NEXT: (Mutex<Option<u8>>, Condvar) = (Mutex::new(None), Condvar::new());
    static RESOLVER: Resolver =
        Resolver::new(|_| match NEXT.1.wait_while(NEXT.0.lock().unwrap(), |next| next.is_none()).unwrap().take() {
            Some(last @ 1..) => Ok(vec![([127, 0, 0, last], 0).into()]),
            _ => Err(io::Error::other("Unknown name")),
        });

    /// Completes the running lookup, and makes its answer old.
    async fn answer(last: u8) {
        let mut running = lock(&RESOLVER.names)["db"].running.clone().unwrap();
        *NEXT.0.lock().unwrap() = Some(last);
        NEXT.1.notify_all();
        running.wait_for(Option::is_some).await.unwrap();
        lock(&RESOLVER.names).get_mut("db").unwrap().previous.iter_mut().for_each(|(at, _)| *at -= FRESH_FOR);
    }

    #[tokio::test]
    async fn a_slow_lookup_is_shared_and_its_answer_serves_until_the_next() {
        let resolve = async |address: &str| match RESOLVER.resolve(address).await {
            Ok(found) => found[0].to_string(),
            Err(error) => error.to_string(),
        };
        let (first, second, ()) = tokio::join!(biased; resolve("db:1"), resolve("db:2"), answer(1));
        assert_eq!([first, second], ["127.0.0.1:1", "127.0.0.1:2"]);
        assert_eq!(resolve("db:1").await, "127.0.0.1:1");
        answer(2).await;
        assert_eq!(resolve("db:1").await, "127.0.0.2:1");
        answer(0).await;
        assert_eq!(tokio::join!(biased; resolve("db:1"), answer(0)).0, "cannot resolve db: unknown name");
    }
}
