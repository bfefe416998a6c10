//! What a node tells about the commands of other clients: invalidations, notifications, `MONITOR` and the logs.

use kv_test_support::nodes::GATEWAY;

use super::users::{Kind, RESTRICTED, ROOT, User};
use super::{Leaks, NAME_MARKER, PUBLIC_DATABASE, Recorder, Vault, WRITER, contains, has_value, lines};

/// The commands that start each feed. `TARGET` is a connection of the same user, which then receives the feed.
const FEEDS: [&str; 6] = [
    "HELLO 3; CLIENT TRACKING ON BCAST",
    "HELLO 3; CLIENT TRACKING ON BCAST PREFIX vault: PREFIX own:",
    "CLIENT TRACKING ON BCAST REDIRECT TARGET",
    "PSUBSCRIBE __keyspace@*",
    "HELLO 3; PSUBSCRIBE *",
    // It shows the commands of one node.
    "MONITOR",
];
/// Each shows a secret name to an unrestricted user.
const LOGS: [&str; 3] = ["SLOWLOG GET -1", "COMMANDLOG GET -1 SLOW", "PUBSUB CHANNELS"];
const OTHER_VIEWS: [&str; 3] = ["CLIENT LIST", "INFO everything", "ACL LOG"];
/// Written after the secrets, so a feed that has shown it has passed them.
const LAST_KEY: &str = "own:last";

struct Feed {
    request: String,
    receiver: Recorder,
    /// Has turned on tracking for the `receiver`.
    tracker: Option<Recorder>,
}

impl Vault {
    /// Runs the commands, and waits until the node has handled them.
    async fn record(&self, user: &User, node: u32, commands: &str) -> Recorder {
        let mut recorder = Recorder::open(self.nodes.address(node), &user.login()).await;
        recorder.send(&lines(commands)).await;
        // A monitor runs no further command.
        if user.kind == Kind::LockedOut {
            recorder.wait_for("NOAUTH").await;
        } else if commands.ends_with("MONITOR") {
            recorder.wait_for(&"+OK\r\n".repeat(user.login().len() + lines(commands).len())).await;
        } else {
            recorder.send(&lines("PING ready")).await;
            recorder.wait_for("ready").await;
        }
        recorder
    }

    async fn open_feeds(&self, user: &User) -> Vec<Feed> {
        let database = if user.kind == Kind::Database { PUBLIC_DATABASE } else { 0 };
        let mut feeds = vec![];
        for node in [WRITER, GATEWAY] {
            for commands in FEEDS.into_iter().filter(|feed| *feed != "MONITOR" || node == WRITER) {
                let request = format!("{commands} on node {node}");
                let commands = format!("SELECT {database}; {commands}");
                if !commands.contains("TARGET") {
                    feeds.push(Feed { request, receiver: self.record(user, node, &commands).await, tracker: None });
                    continue;
                }
                let receiver = self.record(user, node, "CLIENT ID; SUBSCRIBE __redis__:invalidate").await;
                let replies = String::from_utf8_lossy(&receiver.received).into_owned();
                let id = replies.lines().find_map(|line| line.strip_prefix(':')).unwrap_or("0");
                let tracker = Some(self.record(user, node, &commands.replace("TARGET", id)).await);
                feeds.push(Feed { request, receiver, tracker });
            }
        }
        feeds
    }

    /// A feed that an unrestricted user has started must follow the connection's new user.
    async fn open_inherited_feeds(&self, user: &User) -> Vec<Feed> {
        let mut feeds = vec![];
        for login in user.login() {
            for commands in ["CLIENT TRACKING ON BCAST", "PSUBSCRIBE __keyspace@*"] {
                let request = format!("HELLO 3; {commands}; {login}");
                feeds.push(Feed { receiver: self.record(&ROOT, GATEWAY, &request).await, request, tracker: None });
            }
        }
        feeds
    }
}

impl Feed {
    async fn finish(self) -> Vec<u8> {
        let mut received = self.receiver.finish().await;
        if let Some(tracker) = self.tracker {
            received.extend(tracker.finish().await);
        }
        received
    }
}

#[tokio::test]
async fn no_feed_or_log_reveals_a_secret() {
    let mut vault = Vault::start().await;
    vault.run(&lines("CONFIG SET slowlog-log-slower-than 0; CONFIG SET slowlog-max-len 256")).await;
    let _subscriber = vault.record(&ROOT, WRITER, "SUBSCRIBE __keyspace@0__:vault:covert:string").await;
    let mut blocked = Recorder::open(vault.nodes.address(WRITER), &ROOT.login()).await;
    blocked.send(&lines("BLPOP vault:covert:empty 0")).await;
    vault.nodes.wait_for_blocked_clients(WRITER, 1).await;
    let mut leaks = Leaks::default();
    for user in &RESTRICTED {
        vault.admit(user).await;
        let mut controls = vault.open_feeds(&ROOT).await;
        let mut expirations = vault.record(&ROOT, GATEWAY, "SUBSCRIBE __keyevent@0__:expired").await;
        let mut feeds = vault.open_feeds(user).await;
        let inherited = vault.open_inherited_feeds(user).await;

        vault.change_secrets().await;
        expirations.wait_for("vault:covert:expiring").await;
        vault.run(&lines(&format!("SELECT 0; SET {LAST_KEY} 1"))).await;
        for control in &mut controls {
            control.receiver.wait_for(LAST_KEY).await;
        }
        vault.run(&lines(&format!("SELECT {PUBLIC_DATABASE}; SET {LAST_KEY} 1"))).await;
        if user.kind != Kind::LockedOut {
            for feed in &mut feeds {
                feed.receiver.wait_for(LAST_KEY).await;
            }
        }

        for view in LOGS.into_iter().chain(OTHER_VIEWS) {
            let commands = [format!("SELECT {PUBLIC_DATABASE}"), view.into()];
            leaks.search(user, view, &vault.transcript(user, WRITER, &commands).await);
        }
        for log in LOGS {
            assert!(contains(&vault.transcript(&ROOT, WRITER, &lines(log)).await, NAME_MARKER), "{log}");
        }
        for feed in feeds.into_iter().chain(inherited) {
            leaks.search(user, &feed.request.clone(), &feed.finish().await);
        }
        for control in controls {
            let request = control.request.clone();
            let received = control.finish().await;
            assert!(contains(&received, NAME_MARKER), "{request}");
            assert!(has_value(&received) || !request.contains("MONITOR"));
        }
    }
    leaks.assert_none();
}
