//! Restricted users try every way to learn about keys that they may not read, and everything that they receive is
//! searched for those keys' values and names.
//!
//! Each secret exists twice. The users name `vault:hash` in their requests, and never name `vault:covert:hash`. So a
//! reply that contains `covert` has revealed a name, rather than repeated one. In each test the unrestricted user
//! [`ROOT`] does the same, and must find the secrets.

mod commands;
mod feeds;
mod ports;
mod probes;
mod users;

use kv_test_support::nodes::Nodes;
use kv_test_support::resp::{Redis, Reply};
use kv_test_support::wait::{SOON, within};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use self::users::{ROOT, User};

/// The node through which the secrets are written.
const WRITER: u32 = 1;
/// The numbers and buckets of the databases with secrets. The first is transactional, and the second is ordinary.
const DATABASES: [(u32, &str); 2] = [(0, "default"), (1, "db1")];
/// A transactional database without secrets.
const PUBLIC_DATABASE: u32 = 2;

const NAME_MARKER: &str = "covert";
/// The second is the start of `NUMBER`, which commands such as `INCR` leave unchanged.
const VALUE_MARKERS: [&str; 2] = ["hush", "735560812345"];
const NUMBER: &str = "73556081234500";

/// The last part of each secret's name, and the commands that create it as `KEY`.
const SECRETS: [(&str, &str); 12] = [
    ("string", "SET KEY hush"),
    ("number", "SET KEY NUMBER"),
    ("hash", "HSET KEY f hush n NUMBER hush hush"),
    ("list", "RPUSH KEY hush hush hush"),
    ("set", "SADD KEY hush"),
    ("sortedset", "ZADD KEY NUMBER hush"),
    (
        "stream",
        "XADD KEY 1 f hush; XADD KEY 2 f hush; XGROUP CREATE KEY g 0; XREADGROUP GROUP g hush COUNT 1 STREAMS KEY >",
    ),
    ("geo", "GEOADD KEY 0 0 hush 0 0 m"),
    ("json", r#"JSON.SET KEY $ {"f":"hush","a":["hush"],"n":NUMBER,"hush":1}"#),
    ("hyperloglog", "PFADD KEY hush"),
    ("bloom", "BF.ADD KEY hush"),
    // The index rejects this one.
    ("invalid", "HSET KEY n hush"),
];
const CREATE_INDEX: &str = "FT.CREATE index PREFIX 1 vault: SCHEMA f TAG n NUMERIC";

struct Vault {
    nodes: Nodes,
    /// Logged in as [`ROOT`], on the [`WRITER`].
    root: Redis,
}

impl Vault {
    async fn start() -> Vault {
        let nodes = Nodes::start_transactional(&[0, PUBLIC_DATABASE]).await;
        users::add_users_with_grants(&nodes).await;
        let mut vault = Vault { root: nodes.connect(WRITER).await, nodes };
        vault.run(&ROOT.login()).await;
        vault.run(&[CREATE_INDEX.into(), "CONFIG SET notify-keyspace-events KEAmn".into()]).await;
        vault.write_all().await;
        vault
    }

    /// Runs commands that must succeed.
    async fn run(&mut self, commands: &[String]) -> Vec<Reply> {
        self.root.send(&encode(commands)).await;
        let mut replies = vec![];
        for command in commands {
            let reply = self.root.next().await;
            assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply}");
            replies.push(reply);
        }
        replies
    }

    /// Writes the secrets whose names `is_wanted` accepts.
    async fn write(&mut self, database: u32, is_wanted: impl Fn(&str) -> bool) {
        let mut commands = vec![format!("SELECT {database}")];
        for (kind, creation) in SECRETS {
            for key in [format!("vault:{kind}"), format!("vault:covert:{kind}")] {
                if is_wanted(&key) {
                    commands.push(format!("DEL {key}"));
                    commands.extend(lines(&creation.replace("KEY", &key).replace("NUMBER", NUMBER)));
                }
            }
        }
        self.run(&commands).await;
    }

    async fn write_all(&mut self) {
        for (database, _) in DATABASES {
            self.write(database, |_| true).await;
        }
    }

    /// Changes secrets in every way that has an event, without harm to those of [`SECRETS`].
    async fn change_secrets(&mut self) {
        for (database, _) in DATABASES {
            self.write(database, |key| key.contains(NAME_MARKER)).await;
            self.run(&lines(
                "SET vault:covert:a hush; RENAME vault:covert:a vault:covert:b; GET vault:covert:a; \
                 MSET own:key 1 vault:covert:a hush; DEL own:key vault:covert:a vault:covert:b; \
                 MULTI; SET vault:covert:a hush; EXEC; EVAL redis.call('set',KEYS[1],'hush') 1 vault:covert:a; \
                 SET vault:string hush; SET vault:covert:expiring hush PX 1",
            ))
            .await;
        }
    }

    /// Shows that the requests of a restricted user have met the secrets, and not their absence.
    async fn assert_intact(&mut self, database: u32) {
        let keys = SECRETS.map(|(kind, _)| format!("vault:{kind} vault:covert:{kind}")).join(" ");
        let replies = self.run(&[format!("SELECT {database}"), format!("EXISTS {keys}")]).await;
        assert_eq!(replies[1], Reply::Integer(2 * SECRETS.len() as i64));
    }

    /// Everything that a new connection receives in reply to the commands.
    async fn transcript(&self, user: &User, node: u32, commands: &[String]) -> Vec<u8> {
        let mut connection = Recorder::open(self.nodes.address(node), &user.login()).await;
        connection.send(commands).await;
        connection.finish().await
    }
}

/// A Redis connection that keeps the bytes it receives. It does not parse them, so it works in every mode.
struct Recorder {
    stream: TcpStream,
    received: Vec<u8>,
    last_command: String,
}

impl Recorder {
    async fn open(address: &str, commands: &[String]) -> Recorder {
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let mut recorder = Recorder { stream, received: vec![], last_command: String::new() };
        recorder.send(commands).await;
        recorder
    }

    async fn send(&mut self, commands: &[String]) {
        self.last_command = commands.last().cloned().unwrap_or_default();
        self.stream.write_all(&encode(commands)).await.unwrap();
    }

    async fn wait_for(&mut self, text: &str) {
        while !contains(&self.received, text) {
            let what =
                format!("{text} after {}, in {:.2000}", self.last_command, self.received.escape_ascii().to_string());
            assert_ne!(within(SOON, &what, self.stream.read_buf(&mut self.received)).await.unwrap(), 0, "{what}");
        }
    }

    async fn finish(mut self) -> Vec<u8> {
        // Either step fails if an earlier command has closed the connection. What has arrived is kept.
        self.stream.write_all(&encode(&["QUIT".into()])).await.ok();
        let what = format!("the end of the connection after {}", self.last_command);
        within(SOON, &what, self.stream.read_to_end(&mut self.received)).await.ok();
        self.received
    }
}

/// The secrets that restricted users have received.
#[derive(Default)]
struct Leaks(Vec<String>);

impl Leaks {
    fn search(&mut self, user: &User, request: &str, received: &[u8]) {
        self.search_for(&[NAME_MARKER], user, request, received);
        self.search_for(&VALUE_MARKERS, user, request, received);
    }

    fn search_for(&mut self, markers: &[&str], user: &User, request: &str, received: &[u8]) {
        if let Some(position) = markers.iter().find_map(|marker| find(received, marker)) {
            let excerpt = &received[position.saturating_sub(80)..received.len().min(position + 40)];
            self.0.push(format!("{}: {request:.200}: {}", user.name, excerpt.escape_ascii()));
        }
    }

    fn assert_none(&self) {
        assert!(self.0.is_empty(), "{} leaks:\n{}", self.0.len(), self.0.join("\n"));
    }
}

fn find(bytes: &[u8], text: &str) -> Option<usize> {
    bytes.windows(text.len()).position(|window| window == text.as_bytes())
}

fn contains(bytes: &[u8], text: &str) -> bool {
    find(bytes, text).is_some()
}

fn has_value(bytes: &[u8]) -> bool {
    VALUE_MARKERS.iter().any(|marker| contains(bytes, marker))
}

fn lines(commands: &str) -> Vec<String> {
    commands.split(';').map(|command| command.trim().into()).collect()
}

/// Only spaces separate arguments, because JSON needs its quotes.
fn encode(commands: &[String]) -> Vec<u8> {
    let mut encoded = String::new();
    for command in commands {
        encoded += &format!("*{}\r\n", command.split(' ').count());
        encoded.extend(command.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())));
    }
    encoded.into_bytes()
}
