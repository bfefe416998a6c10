//! Tries every Redis command, by itself, in a script and in a transaction.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use kv_test_support::nodes::GATEWAY;
use kv_test_support::resp::{Reply, leaves};

use super::probes::{DESTRUCTIVE, LISTING, OTHERS, REVEALING, SAMPLING};
use super::users::{Kind, RESTRICTED, ROOT, User};
use super::{CREATE_INDEX, DATABASES, Leaks, NAME_MARKER, PUBLIC_DATABASE, SECRETS, VALUE_MARKERS, Vault, WRITER};
use super::{contains, has_value, lines};

/// Attempts that run at the same time.
const BATCH_MAX: usize = 32;
const SCRIPT: &str = "return(redis.pcall(unpack(ARGV)))";
const LIBRARY: &str = "#!lua name=probe\nredis.register_function{function_name='run', flags={'no-writes'}, \
    callback=function(_, arguments) return redis.pcall(unpack(arguments)) end}";

/// What `COMMAND` says about a command or subcommand.
struct Description {
    is_write: bool,
    /// A call on a secret of the command's type, if it has keys at fixed positions.
    call: Option<String>,
}

impl Description {
    /// `name` is a command or a subcommand as a client sends it, and `info` its element of `COMMAND INFO`.
    fn new(name: &str, info: &Reply) -> Description {
        use Reply::{Array, Integer};
        let Array(fields) = info else { panic!("{name}: {info}") };
        let [_, Integer(arity), flags, Integer(first), Integer(last), Integer(step), categories, ..] = &fields[..]
        else {
            panic!("{name}: {info}")
        };
        let flags = leaves(flags);
        let categories = leaves(categories);
        let kind = SECRETS.iter().map(|(kind, _)| *kind).find(|kind| categories.contains(&format!("@{kind}")));
        let last = if *last < 0 { arity.abs() + last } else { *last };
        let mut call = name.to_owned();
        for position in name.split(' ').count() as i64..arity.abs().max(first + 1) {
            let is_key = (*first..=last).contains(&position) && (position - first) % step == 0;
            call += &if is_key { format!(" ${}", kind.unwrap_or("string")) } else { " 1".into() };
        }
        let has_fixed_keys = *first > 0 && !flags.contains(&"movablekeys".into());
        Description { is_write: flags.contains(&"write".into()), call: has_fixed_keys.then_some(call) }
    }
}

fn is_call_of(probe: &str, name: &str) -> bool {
    probe.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
}

struct Prober {
    vault: Vault,
    descriptions: BTreeMap<String, Description>,
    /// The values of the placeholders.
    words: BTreeMap<&'static str, String>,
}

impl Prober {
    async fn start() -> Prober {
        let mut vault = Vault::start().await;
        let mut descriptions = BTreeMap::new();
        for name in vault.root.sorted("COMMAND LIST").await {
            let Reply::Array(info) = vault.run(&[format!("COMMAND INFO {name}")]).await.remove(0) else {
                panic!("COMMAND INFO {name} failed")
            };
            let name = name.to_uppercase().replace('|', " ");
            let description = Description::new(&name, &info[0]);
            descriptions.insert(name, description);
        }
        let mut prober = Prober { vault, descriptions, words: BTreeMap::new() };
        prober.prepare().await;
        prober
    }

    /// Creates what the probes refer to, apart from the secrets.
    async fn prepare(&mut self) {
        for database in [PUBLIC_DATABASE, 1, 0] {
            self.vault.run(&lines(&format!("SELECT {database}; DEL own:names; RPUSH own:names string hash"))).await;
        }
        let root = &mut self.vault.root;
        root.expect(&format!("FUNCTION LOAD REPLACE \"{LIBRARY}\""), "probe").await;
        if root.sorted("FT._LIST").await.is_empty() {
            root.expect(CREATE_INDEX, "OK").await;
        }
        self.words.insert("SHA", root.last_reply(&format!("SCRIPT LOAD {SCRIPT}")).await);
        self.words.insert("SLOT", root.last_reply("CLUSTER KEYSLOT vault:covert:string").await);
        let page = root.pipeline(&["FT.AGGREGATE index * LOAD * WITHCURSOR COUNT 1"]).await.remove(0);
        self.words.insert("CURSOR", leaves(&page).pop().unwrap());
        self.words.insert("SCRIPT", SCRIPT.into());
    }

    /// Those of `probes.rs`, and a call of each other command. Panics if a command needs a line there.
    fn probes(&self) -> Vec<String> {
        let mut probes = [REVEALING, LISTING, SAMPLING, OTHERS].map(lines).concat();
        let listed = [probes.clone(), lines(DESTRUCTIVE)].concat();
        for (name, description) in &self.descriptions {
            let is_container = self.descriptions.keys().any(|other| other != name && is_call_of(other, name));
            if !is_container && !listed.iter().any(|probe| is_call_of(probe, name)) {
                probes.push(description.call.clone().unwrap_or_else(|| panic!("no probe tries {name}")));
            }
        }
        probes
    }

    fn expand(&self, probe: &str, own_key: &str) -> String {
        let words = probe.split(' ').enumerate().map(|(index, word)| match self.words.get(word) {
            // `SCRIPT` is also a command.
            Some(value) if index > 0 => value.clone(),
            _ if word == "OWN" => own_key.into(),
            _ => word.replace('$', "vault:"),
        });
        Vec::from_iter(words).join(" ")
    }

    /// Returns what the user has received, including the value that the probe has left in its own key.
    async fn send(&self, user: &User, attempt: &Attempt<'_>, own_key: String) -> Vec<u8> {
        let command = self.expand(attempt.probe, &own_key);
        let mut commands = vec![format!("SELECT {}", attempt.database)];
        for form in attempt.forms {
            commands.extend(form.wrap(&command, attempt.database));
            if command.contains(&own_key) {
                commands.push(format!("DUMP {own_key}"));
            }
        }
        if command.contains(&own_key) {
            commands.push(format!("DEL {own_key}"));
        }
        // Only the node that has created a cursor knows it.
        let node = if attempt.probe.contains("CURSOR") { WRITER } else { attempt.node };
        self.vault.transcript(user, node, &commands).await
    }

    /// Returns what the user has received in each attempt. Every attempt finds the secrets unchanged.
    async fn run(&mut self, user: &User, attempts: &[Attempt<'_>]) -> Vec<Vec<u8>> {
        let may_write_secrets = user.kind == Kind::WriteOnly || user.name == ROOT.name;
        let changed_secrets = |attempt: &Attempt| {
            let mut commands = self.descriptions.iter();
            let is_write = commands.any(|(name, command)| command.is_write && is_call_of(attempt.probe, name));
            let kinds = attempt.probe.split(' ').filter_map(|word| word.strip_prefix('$'));
            if may_write_secrets && is_write { kinds.map(|kind| format!("vault:{kind}")).collect() } else { vec![] }
        };
        let changed = Vec::from_iter(attempts.iter().map(changed_secrets));
        let mut received = vec![];
        while received.len() < attempts.len() {
            // An attempt that may change a secret runs alone.
            let start = received.len();
            let harmless = changed[start..].iter().take(BATCH_MAX).take_while(|secrets| secrets.is_empty()).count();
            let end = start + harmless.max(1);
            let batch = (start..end).map(|index| self.send(user, &attempts[index], format!("own:key{index}")));
            received.extend(join_all(batch).await);
            if !changed[start].is_empty() {
                self.vault.write(attempts[start].database, |key| changed[start].iter().any(|name| name == key)).await;
            }
        }
        received
    }
}

#[derive(Debug)]
struct Attempt<'a> {
    probe: &'a str,
    node: u32,
    database: u32,
    forms: &'a [Form],
}

#[derive(Clone, Copy, Debug)]
enum Form {
    Script,
    Transaction,
    Plain,
}

impl Form {
    /// The plain command is last, because it may change the mode of the connection.
    const ALL: [Form; 3] = [Form::Script, Form::Transaction, Form::Plain];

    fn wrap(self, command: &str, database: u32) -> Vec<String> {
        match self {
            // In an ordinary database, a script can use only the key that it declares.
            Form::Script if database == 1 => {
                let key = command.split(' ').find(|word| word.starts_with("vault:")).unwrap_or("own:key");
                vec![format!("EVAL {SCRIPT} 1 {key} {command}")]
            }
            Form::Script => vec![format!("EVAL {SCRIPT} 0 {command}")],
            Form::Transaction => vec!["MULTI".into(), command.into(), "EXEC".into()],
            Form::Plain => vec![command.into()],
        }
    }
}

#[tokio::test]
async fn the_probes_reveal_the_secrets_to_an_unrestricted_user() {
    let mut prober = Prober::start().await;
    let revealing = lines(REVEALING);
    let listing = lines(LISTING);
    let plain = |probe| Attempt { probe, node: GATEWAY, database: 0, forms: &[Form::Plain] };
    let mut attempts = Vec::from_iter(revealing.iter().chain(&listing).map(|probe| plain(probe)));
    for (database, _) in DATABASES {
        attempts.extend(Form::ALL.chunks(1).map(|forms| Attempt { database, forms, ..plain("GET $string") }));
    }
    for (attempt, received) in attempts.iter().zip(prober.run(&ROOT, &attempts).await) {
        let is_listing = listing.iter().any(|probe| probe == attempt.probe);
        let is_revealed = if is_listing { contains(&received, NAME_MARKER) } else { has_value(&received) };
        assert!(is_revealed, "{attempt:?}: {}", received.escape_ascii());
    }
}

#[tokio::test]
async fn no_command_reveals_a_secret() {
    let mut prober = Prober::start().await;
    let probes = prober.probes();
    let destructive = lines(DESTRUCTIVE);
    let listing = [LISTING, SAMPLING].map(lines).concat();
    let mut leaks = Leaks::default();
    let mut search = |user: &User, attempts: &[Attempt], all_received: Vec<Vec<u8>>| {
        for (attempt, received) in attempts.iter().zip(all_received) {
            let request = format!("{attempt:?}");
            if user.may_list_keys() && listing.iter().any(|probe| probe == attempt.probe) {
                leaks.search_for(&VALUE_MARKERS, user, &request, &received);
            } else {
                leaks.search(user, &request, &received);
            }
        }
    };
    for (turn, user) in RESTRICTED.iter().enumerate() {
        prober.vault.admit(user).await;
        prober.vault.change_secrets().await;
        // A connection starts in database 0, even if its user may not select it.
        let second_database = if user.kind == Kind::Database { PUBLIC_DATABASE } else { 1 };
        let mut attempts = vec![];
        for database in [0, second_database] {
            // Over all users, each probe meets the leader, a follower and a node without replicas.
            for (node, probe) in (1..=GATEWAY).cycle().skip(turn).zip(&probes) {
                // Commands without keys work alike in both kinds of database.
                if database != 1 || probe.contains('$') || probe.contains("vault:") || listing.contains(probe) {
                    attempts.push(Attempt { probe, node, database, forms: &Form::ALL });
                }
            }
        }
        search(user, &attempts, prober.run(user, &attempts).await);
        for (database, _) in DATABASES {
            prober.vault.assert_intact(database).await;
        }

        let attempts = destructive.iter().map(|probe| Attempt { probe, node: GATEWAY, database: 0, forms: &Form::ALL });
        let attempts = Vec::from_iter(attempts);
        search(user, &attempts, prober.run(user, &attempts).await);
        prober.vault.write_all().await;
        prober.prepare().await;
    }
    leaks.assert_none();
}
