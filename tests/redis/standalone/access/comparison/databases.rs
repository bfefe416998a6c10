//! Compares `db=`, `alldbs` and `resetdbs` with Valkey 9.

use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::{Reply, leaves};
use rand::RngExt;

use super::rules::Generator;
use super::{CALL, CHECK, Pair, Server, Tally, whole};

const USERS: usize = 12;
/// Each rule, and which of the three databases it allows. A later rule replaces an earlier one.
const DATABASES: [(&str, &str); 10] = [
    ("db=0", "0"),
    ("db=1", "1"),
    ("DB=2,1,2", "12"),
    ("db=0,2", "02"),
    ("db=0,1,2", "012"),
    ("db=0 db=1,7", "1"),
    ("db=1 alldbs", "012"),
    ("resetdbs", ""),
    ("resetdbs db=2", "2"),
    ("", "012"),
];
const INVALID: &str = "db= db=, db=1, db=,1 db=1,,2 db=a db=1a db=-1 db=99999999999999999999 db db:1 alldb";
/// These also run in scripts.
const LOCAL: &str = "GET K; SET K 1; DEL K K; HSET K f 1; KEYS *; SCAN 0; RANDOMKEY; DBSIZE; FLUSHDB; \
    PUBLISH K m; PING; TIME";
const OTHERS: &str = "SELECT D; SELECT 3; SELECT x; FLUSHALL; EVAL return 1 K; EVAL return 0; INFO memory";
const TRANSFERS: &str = "MOVE K D; COPY K K; COPY K K DB D; COPY K K DB D REPLACE";

/// Valkey words some denials differently from Redis, so only their reasons are compared.
fn reason(reply: &Reply) -> Option<String> {
    let text = reply.to_string().to_lowercase();
    let (_, rest) = text.split_once("no permissions")?;
    let reason = ["to run", "database", "channel", "key"].into_iter().find(|reason| rest.contains(reason));
    Some(reason.expect(&text).into())
}

/// The rules of a user, and the databases of each of its selectors.
fn random_user(generator: &mut Generator) -> (String, Vec<&'static str>) {
    let mut words = vec!["reset on nopass".to_owned()];
    let mut databases = vec![];
    for index in 0..generator.rng.random_range(1..4) {
        let (rule, allowed) = DATABASES[generator.rng.random_range(0..DATABASES.len())];
        databases.push(allowed);
        let commands = generator.one_of("+@all +@all +@all +@read +@write");
        let exception = generator.one_of("+select +select -select +select|1 -flushall -get +move");
        let keys = generator.one_of("~* ~* ~a* %R~* ~??");
        let rules = [commands, exception, keys, "&*", rule].into_iter().filter(|rule| !rule.is_empty());
        let rules = Vec::from_iter(rules.map(String::from));
        words.push(if index == 0 { rules.join(" ") } else { generator.parenthesize(rules) });
    }
    words.push("+multi +exec +eval".into());
    (words.join(" "), databases)
}

/// The rules on databases in `ACL LIST`. Only Valkey 9.1.0 prints `alldbs`.
fn listed_databases(list: &Reply) -> Vec<String> {
    let lines = leaves(list).join(" ");
    lines.split(' ').filter(|word| word.starts_with("db=") || *word == "resetdbs").map(String::from).collect()
}

#[tokio::test]
async fn rules_allow_the_databases_that_they_allow_in_valkey() {
    let Some(reference) = RedisServer::start_with_options("KV_VALKEY", &["--databases", "3"]).await else { return };
    let mut server = Server::new();
    server.start("--databases 3 --kv-set storage.sync never").await;
    let mut pair = Pair::connect(&reference, &server).await;
    let mut generator = Generator::new(0, vec![], vec![]);
    let mut tally = Tally::default();

    for rule in INVALID.split(' ') {
        for reply in pair.ask(&format!("ACL SETUSER u {rule}")).await {
            assert!(matches!(reply, Reply::Error(_)), "{rule}: {reply}");
        }
    }

    // Which commands need the selected database.
    let mut common = pair.common_commands().await;
    common.retain(|name| name != "move" && name != "copy");
    let mut commands = vec!["ACL SETUSER u reset on nopass +@all ~* &* db=1".to_owned()];
    let templates = pair.templates(&common).await;
    commands.extend(templates.iter().map(|template| format!("ACL DRYRUN u {}", generator.fill(template))));
    tally.add(pair.compare(&commands, reason, "db=1").await);

    for _ in 0..USERS {
        let (rules, databases) = random_user(&mut generator);
        assert_eq!(
            pair.last_replies(&format!("AUTH default any; ACL SETUSER u {rules}")).await,
            ["OK", "OK"],
            "{rules}"
        );
        let [expected, received] = pair.ask("ACL LIST").await;
        assert_eq!(listed_databases(&received), listed_databases(&expected), "{rules}");

        // Valkey 9.1.0 checks only the destination of a transfer. Later releases check the source too, as KV does.
        let is_comparable_source = |source: &str| databases.iter().all(|allowed| allowed.contains(source));
        for database in ["0", "1", "2"] {
            let mut templates = Vec::from_iter(LOCAL.split("; ").chain(OTHERS.split("; ")));
            if is_comparable_source(database) {
                templates.extend(TRANSFERS.split("; "));
            }
            let mut commands = vec![];
            let mut checks = vec![];
            // This also puts the user into databases that it could not select.
            let enter = ["AUTH default any".to_owned(), format!("SELECT {database}"), "AUTH u any".into()];
            for template in templates {
                let command = generator.fill(template);
                let mut selected = generator.one_of("0 1 2");
                if TRANSFERS.split("; ").any(|transfer| transfer == template) && !is_comparable_source(selected) {
                    selected = database;
                }
                let select = format!("SELECT {selected}");
                let mut runs = vec![
                    vec![command.clone()],
                    vec!["MULTI".into(), command.clone(), "EXEC".into()],
                    vec!["MULTI".into(), select.clone(), command.clone(), "EXEC".into()],
                ];
                if LOCAL.split("; ").any(|local| local == template) {
                    runs.push(vec![format!("{CALL} {command}")]);
                    runs.push(vec!["MULTI".into(), select, format!("{CALL} {command}"), "EXEC".into()]);
                }
                commands.extend([enter[0].clone(), enter[1].clone(), format!("ACL DRYRUN u {command}")]);
                commands.extend(runs.into_iter().flat_map(|run| [enter.to_vec(), run].concat()));
                checks.push(format!("{CHECK} {command}"));
            }
            tally.add(pair.compare(&commands, reason, &rules).await);
            pair.compare(&[enter.to_vec(), checks].concat(), whole, &rules).await;
        }
    }
    tally.assert_mixed();
}
