//! Compares categories, and the effect of random ACL rules, with Redis 8.8. `KV_SEED` selects other rules.

mod databases;
mod rules;

use std::collections::BTreeSet;

use futures_util::future::join_all;
use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::{Redis, Reply, leaves};

use self::rules::Generator;
use super::Server;

/// A node takes 200 ms to apply changes of its users, so this many users are compared at once.
const LANES: u64 = 4;
const USERS_PER_LANE: usize = 4;
const CHANGES_PER_USER: usize = 6;
/// These also run. [`Generator::fill`] explains the placeholders.
const RUNNABLE: &str = "GET K; SET K 1; SET K 1 GET; SET K 1 NX; INCR K; APPEND K 1; STRLEN K; DEL K K; EXISTS K K; \
    MGET K K; MSET K 1 K 2; MSETEX 2 K 1 K 2; RENAME K K; COPY K K; EXPIRE K 100; TTL K; HSET K f 1; HGET K f; \
    LPUSH K 1; LPOP K; LMOVE K K LEFT LEFT; LMPOP 2 K K LEFT; SMOVE K K 1; SINTERSTORE K K K; SINTERCARD 2 K K; \
    ZUNIONSTORE K 2 K K; ZDIFF 2 K K; ZINTER 2 K K; ZMPOP 2 K K MIN; BITOP OR K K; PFMERGE K K; SORT K; SORT_RO K; \
    SORT K STORE K; BITFIELD K GET u8 0; BITFIELD K SET u8 0 1; GEORADIUS K 0 0 1 m; GEORADIUS K 0 0 1 m STORE K; \
    XADD K * f 1; XREAD STREAMS K K 0 0; XREADGROUP GROUP g c STREAMS K >; OBJECT ENCODING K; KEYS *; SCAN 0; DBSIZE; \
    FLUSHDB; PUBLISH K m; SPUBLISH K m; PUBSUB NUMSUB K; PING; TIME; INFO memory; ECHO D";
const OTHERS: &str = "EVAL 1 2 K K; EVAL_RO 1 1 K; FCALL f 1 K; BLMPOP 1 2 K K LEFT; SUBSCRIBE K K; SSUBSCRIBE K; \
    PSUBSCRIBE a*; PSUBSCRIBE P; PSUBSCRIBE P P; PSUBSCRIBE *; CONFIG HELP; XINFO HELP; PUBSUB HELP; COMMAND; \
    COMMAND HELP; SELECT 0; SELECT 1; SELECT 2; GET a1; GET ab; SET aB 1; DEL c K; PUBLISH b1 m; INFO";
/// The command follows.
const CALL: &str = "EVAL \"return redis.pcall(unpack(ARGV))\" 0";
const CHECK: &str = "EVAL \"return redis.acl_check_cmd(unpack(ARGV))\" 0";

/// The element of `COMMAND INFO` for each name.
async fn describe(redis: &mut Redis, names: &[String]) -> Vec<Vec<Reply>> {
    let Reply::Array(all) = redis.pipeline(&[format!("COMMAND INFO {}", names.join(" "))]).await.remove(0) else {
        panic!("COMMAND INFO failed")
    };
    all.into_iter().map(|one| if let Reply::Array(fields) = one { fields } else { vec![] }).collect()
}

/// A call with the fewest arguments, unless the positions of its keys depend on them.
fn template(name: &str, description: &[Reply]) -> Option<String> {
    let [_, Reply::Integer(arity), flags, Reply::Integer(first), Reply::Integer(last), Reply::Integer(step), ..] =
        description
    else {
        return None;
    };
    let mut words = Vec::from_iter(name.split('|'));
    for position in words.len() as i64..arity.abs() {
        let last = if *last < 0 { arity.abs() + last } else { *last };
        let is_key = (*first..=last).contains(&position) && (position - first) % step == 0;
        words.push(if is_key { "K" } else { "1" });
    }
    // Without this option they reveal entries, so KV also requires read access.
    if ["xclaim", "xautoclaim"].contains(&name) {
        words.push("JUSTID");
    }
    (!flags.to_string().contains("movablekeys")).then(|| words.join(" "))
}

/// The two servers hold different data, so only denials are compared.
fn denial(reply: &Reply) -> Option<String> {
    let text = reply.to_string();
    text.to_lowercase().contains("no permissions").then_some(text)
}

fn whole(reply: &Reply) -> Option<String> {
    Some(reply.to_string())
}

/// Shows that a comparison has seen both decisions.
#[derive(Default)]
struct Tally {
    denied: usize,
    total: usize,
}

impl Tally {
    fn add(&mut self, denials: Vec<Option<String>>) {
        self.denied += denials.iter().flatten().count();
        self.total += denials.len();
    }

    fn assert_mixed(&self) {
        let Tally { denied, total } = *self;
        println!("{denied} of {total} commands were denied");
        assert!(denied > total / 50 && denied < total * 9 / 10);
    }
}

/// Connections to the reference and to KV.
struct Pair([Redis; 2]);

impl Pair {
    async fn connect(reference: &RedisServer, server: &Server) -> Pair {
        Pair([Redis::connect(&reference.address).await, Redis::connect(&server.address).await])
    }

    async fn ask(&mut self, command: &str) -> [Reply; 2] {
        [self.0[0].pipeline(&[command]).await.remove(0), self.0[1].pipeline(&[command]).await.remove(0)]
    }

    async fn last_replies(&mut self, commands: &str) -> [String; 2] {
        [self.0[0].last_reply(commands).await, self.0[1].last_reply(commands).await]
    }

    async fn common_commands(&mut self) -> Vec<String> {
        let known_to_reference = self.0[0].sorted("COMMAND LIST").await;
        let mut common = self.0[1].sorted("COMMAND LIST").await;
        common.retain(|name| known_to_reference.contains(name));
        common
    }

    async fn templates(&mut self, names: &[String]) -> Vec<String> {
        let descriptions = describe(&mut self.0[0], names).await;
        names.iter().zip(&descriptions).filter_map(|(name, description)| template(name, description)).collect()
    }

    /// Asserts that `extract` finds the same in the replies of both servers, and returns that.
    async fn compare(
        &mut self,
        commands: &[String],
        extract: fn(&Reply) -> Option<String>,
        rules: &str,
    ) -> Vec<Option<String>> {
        let expected = Vec::from_iter(self.0[0].pipeline(commands).await.iter().map(extract));
        let received = Vec::from_iter(self.0[1].pipeline(commands).await.iter().map(extract));
        let differing = (0..commands.len()).filter(|index| expected[*index] != received[*index]);
        let differences = String::from_iter(differing.map(|index| {
            let context = commands[index.saturating_sub(4)..=index].join("; ");
            format!("\n...{context}\n  expected {:?}\n  received {:?}", expected[index], received[index])
        }));
        assert!(differences.is_empty(), "{rules}{differences}");
        expected
    }
}

#[tokio::test]
async fn commands_have_the_categories_that_they_have_in_redis() {
    let Some(reference) = RedisServer::start_named("KV_REDIS_8").await else { return };
    let mut server = Server::new();
    server.start("--databases 1").await;
    let mut pair = Pair::connect(&reference, &server).await;
    let common = pair.common_commands().await;
    let descriptions = describe(&mut pair.0[0], &common).await;
    let own_descriptions = describe(&mut pair.0[1], &common).await;
    let categories_of = |description: &[Reply]| BTreeSet::from_iter(leaves(&description[6]));
    let pairs = descriptions.iter().zip(&own_descriptions).map(|(one, own)| (categories_of(one), categories_of(own)));
    let differences = Vec::from_iter(common.iter().zip(pairs).filter(|(_, (expected, own))| expected != own));
    assert!(differences.is_empty(), "{differences:?}");
}

/// Compares a series of users with the same name. Returns the number of changes that both servers have refused.
async fn compare_users(reference: &RedisServer, server: &Server, lane: u64) -> usize {
    let name = format!("u{lane}");
    let mut admins = Pair::connect(reference, server).await;
    let common = admins.common_commands().await;
    let mut templates = admins.templates(&common).await;
    templates.extend(RUNNABLE.split("; ").chain(OTHERS.split("; ")).map(String::from));
    let mut generator = Generator::new(lane, common, admins.0[0].sorted("ACL CAT").await);
    let mut tally = Tally::default();
    let mut refused = 0;

    for _ in 0..USERS_PER_LANE {
        let mut changes = Vec::from_iter((0..CHANGES_PER_USER).map(|_| generator.change()));
        changes.push("on nopass +multi +exec +eval".into());
        let mut history = String::new();
        // The decisions are compared before the changes too, because those often reset a part of the rules.
        for steps in [vec![generator.user()], changes] {
            for rules in steps {
                let commands = [format!("ACL SETUSER {name} {rules}"), format!("ACL GETUSER {name}")];
                history += &format!("\n{}", commands[0]);
                refused += usize::from(admins.compare(&commands, whole, &history).await[0].as_deref() != Some("OK"));
                let [expected, received] = admins
                    .ask("ACL LIST")
                    .await
                    .map(|list| leaves(&list).into_iter().find(|line| line.starts_with(&format!("user {name} "))));
                assert_eq!(received, expected, "{history}");
            }
            let dry_runs = templates.iter().map(|template| format!("ACL DRYRUN {name} {}", generator.fill(template)));
            tally.add(admins.compare(&Vec::from_iter(dry_runs), denial, &history).await);
        }

        let mut users = Pair::connect(reference, server).await;
        assert_eq!(users.last_replies(&format!("AUTH {name} any")).await, ["OK", "OK"]);
        let mut runs = vec![];
        for template in RUNNABLE.split("; ") {
            let command = generator.fill(template);
            runs.extend([format!("{CALL} {command}"), command.clone(), "MULTI".into(), command, "EXEC".into()]);
        }
        runs.extend(["SELECT 2", "SELECT 1", "MULTI", "SELECT 0", "EXEC"].map(String::from));
        tally.add(users.compare(&runs, denial, &history).await);
        let checked = RUNNABLE.split("; ").chain(OTHERS.split("; "));
        let checks = Vec::from_iter(checked.map(|template| format!("{CHECK} {}", generator.fill(template))));
        users.compare(&checks, whole, &history).await;
    }
    tally.assert_mixed();
    refused
}

#[tokio::test]
async fn rules_allow_what_they_allow_in_redis() {
    let Some(reference) = RedisServer::start_named("KV_REDIS_8").await else { return };
    let mut server = Server::new();
    server.start("--databases 3 --kv-set storage.sync never").await;
    let refused: usize = join_all((0..LANES).map(|lane| compare_users(&reference, &server, lane))).await.iter().sum();
    let changes = LANES as usize * USERS_PER_LANE * CHANGES_PER_USER;
    assert!(refused > changes / 10 && refused < changes * 3 / 4, "{refused} of {changes} changes were refused");
}
