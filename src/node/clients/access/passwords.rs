//! Verifies passwords off the event loops, and caches the results.
//!
//! A hash has only one password. Once a client has presented it, the cache decides every login against that hash,
//! right or wrong. Until then, logins wait for a single thread, which bounds the CPU time and memory that
//! unauthenticated clients can use. Each pair of user and client address has its own queue, and the queues take turns,
//! so a client that keeps guessing delays another queue by one hash at a time.
//!
//! A connection has at most one waiting login, whose size and time are limited, so the limits on connections bound the
//! queues.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, Weak};

use kv_core::access::{Digest, Users};
use kv_core::sync::lock;
use kv_wire::access::{Login, is_password_hash};
use kv_wire::password::{Fingerprint, Password};
use tokio::task::spawn_blocking;

use crate::cluster::view::SharedUsers;

/// Wrong passwords that are cached for each hash, so that a misconfigured application costs one verification.
const WRONG_MAX: usize = 8;

/// Tokio's mutex serves its waiters in order.
type Queue = tokio::sync::Mutex<()>;

pub(super) struct PasswordVerifier {
    users: SharedUsers,
    cache: Mutex<Cache>,
    queues: Mutex<BTreeMap<(String, IpAddr), Weak<Queue>>>,
    thread: Arc<Queue>,
}

pub(super) enum Lookup {
    /// The user's stored hash that the login matches.
    Match(Digest),
    Mismatch,
    Unverified(Password, Digest),
}

/// By user and stored hash.
type Cache = BTreeMap<(String, String), Results>;

#[derive(Default)]
struct Results {
    right: Option<Fingerprint>,
    wrong: VecDeque<Fingerprint>,
}

fn hashes_of<'a>(users: &'a Users, name: &str) -> &'a [Digest] {
    users.by_name.get(name).map_or(&[], |user| &user.secrets)
}

impl PasswordVerifier {
    pub fn new(users: SharedUsers) -> PasswordVerifier {
        PasswordVerifier { users, cache: Mutex::default(), queues: Mutex::default(), thread: Arc::default() }
    }

    /// What is known about a login without a slow hash.
    pub fn look_up(&self, login: &Login) -> Lookup {
        let users = self.users.load();
        let hashes = hashes_of(&users, &login.user);
        let digest = login.secret.digest();
        if hashes.contains(&digest) {
            return Lookup::Match(digest);
        }
        let Ok(password) = Password::new(&login.secret.0) else { return Lookup::Mismatch };
        let mut unverified = None;
        for hash in hashes.iter().filter(|hash| is_password_hash(hash)) {
            let fingerprint = password.fingerprint(hash);
            match lock(&self.cache).get(&(login.user.clone(), hash.0.clone())) {
                Some(results) if results.right.as_ref() == Some(&fingerprint) => return Lookup::Match(hash.clone()),
                Some(results) if results.right.is_some() || results.wrong.contains(&fingerprint) => {}
                _ => unverified = Some(hash),
            }
        }
        unverified.map_or(Lookup::Mismatch, |hash| Lookup::Unverified(password, hash.clone()))
    }

    /// Returns once the cache can decide the login, with the number of hashes that this call computed.
    pub async fn verify(self: Arc<Self>, login: Login, from: IpAddr) -> usize {
        let queue = self.queue(&login.user, from);
        let _first = queue.lock().await;
        let mut computed = 0;
        // The rest of a connection pool finds the result of its first login, and does not wait for the thread.
        while let Lookup::Unverified(..) = self.look_up(&login) {
            let thread = self.thread.clone().lock_owned().await;
            let Lookup::Unverified(password, hash) = self.look_up(&login) else { break };
            let verifier = self.clone();
            let user = login.user.clone();
            // If the client gives up meanwhile, the thread stays reserved, and the result serves its next attempt.
            let hashing = spawn_blocking(move || {
                verifier.compute(user, &password, hash);
                drop(thread);
            });
            if hashing.await.is_err() {
                break;
            }
            computed += 1;
        }
        computed
    }

    fn queue(&self, user: &str, from: IpAddr) -> Arc<Queue> {
        let mut queues = lock(&self.queues);
        let entry = queues.entry((user.into(), from)).or_default();
        let queue = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&queue);
        queue
    }

    fn compute(&self, user: String, password: &Password, hash: Digest) {
        let is_right = password.matches(&hash);
        let fingerprint = password.fingerprint(&hash);
        self.remove_unused();
        let mut cache = lock(&self.cache);
        let results = cache.entry((user, hash.0)).or_default();
        if is_right {
            results.right = Some(fingerprint);
        } else {
            results.wrong.push_front(fingerprint);
            results.wrong.truncate(WRONG_MAX);
        }
    }

    fn remove_unused(&self) {
        let users = self.users.load();
        lock(&self.cache).retain(|(user, hash), _| hashes_of(&users, user).iter().any(|current| current.0 == *hash));
        lock(&self.queues).retain(|_, queue| queue.strong_count() > 0);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use kv_core::access::UserChange;
    use tokio::task::JoinSet;

    use super::*;

    fn verifier() -> Arc<PasswordVerifier> {
        let add = UserChange::Add(Some(Password::new("right").unwrap().hash()));
        let users = Users::default().changed("web", &add).unwrap().changed("jobs", &add).unwrap();
        Arc::new(PasswordVerifier::new(Arc::new(Arc::new(users).into())))
    }

    fn login(user: &str, password: &str) -> Login {
        Login::of(user.as_bytes(), password.as_bytes())
    }

    fn host(number: u8) -> IpAddr {
        [127, 0, 0, number].into()
    }

    #[tokio::test]
    async fn pools_that_connect_at_once_cost_one_hash() {
        let verifier = verifier();
        for (password, expected) in [("outdated", 1), ("right\0", 0), ("right", 1), ("right", 0), ("guess", 0)] {
            let login = login("web", password);
            let pools = (0..200).map(|i| verifier.clone().verify(login.clone(), host(i % 4)));
            assert_eq!(join_all(pools).await.iter().sum::<usize>(), expected, "{password}");
            assert_eq!(matches!(verifier.look_up(&login), Lookup::Match(_)), password == "right");
        }
    }

    #[tokio::test]
    async fn guesses_do_not_starve_other_users_or_hosts() {
        let verifier = verifier();
        let mut tasks = JoinSet::new();
        for i in 0..100 {
            tasks.spawn(verifier.clone().verify(login("web", &format!("guess{i}")), host(1)));
        }
        tasks.spawn(verifier.clone().verify(login("jobs", "right"), host(1)));
        tasks.spawn(verifier.clone().verify(login("web", "right"), host(2)));
        // The last login ends the hashing, so the total is its position.
        let computed: usize = tasks.join_all().await.iter().sum();
        assert!(computed < 10, "{computed}");
    }
}
