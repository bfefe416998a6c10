//! Compares categories, and the effect of random ACL rules, with Redis 8.8. `KV_SEED` selects other rules.

use std::collections::BTreeSet;

use kv_test_support::numbers::number;
use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::{Redis, Reply, leaves};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::Server;

const USERS: usize = 24;
const NAMES: [&str; 4] = ["a1", "ab", "b1", "c"];
const PATTERNS: &str = "~a* ~ab* ~b* %R~a* %W~a* %R~b* %W~b* %RW~c* %R~* %W~* allkeys resetkeys &a* &b* allchannels \
    resetchannels";
/// These also run. `K` is a random key or channel.
const RUNNABLE: &str = "GET K; SET K 1; SET K 1 GET; SET K 1 NX; INCR K; APPEND K 1; STRLEN K; DEL K K; EXISTS K K; \
    MGET K K; MSET K 1 K 2; MSETEX 2 K 1 K 2; RENAME K K; COPY K K; EXPIRE K 100; TTL K; HSET K f 1; HGET K f; \
    LPUSH K 1; LPOP K; LMOVE K K LEFT LEFT; LMPOP 2 K K LEFT; SMOVE K K 1; SINTERSTORE K K K; SINTERCARD 2 K K; \
    ZUNIONSTORE K 2 K K; ZDIFF 2 K K; ZINTER 2 K K; ZMPOP 2 K K MIN; BITOP OR K K; PFMERGE K K; SORT K; SORT_RO K; \
    SORT K STORE K; BITFIELD K GET u8 0; BITFIELD K SET u8 0 1; GEORADIUS K 0 0 1 m; GEORADIUS K 0 0 1 m STORE K; \
    XADD K * f 1; XREAD STREAMS K K 0 0; XREADGROUP GROUP g c STREAMS K >; OBJECT ENCODING K; KEYS *; SCAN 0; DBSIZE; \
    FLUSHDB; PUBLISH K m; SPUBLISH K m; PUBSUB NUMSUB K; PING; TIME; INFO memory";
const OTHERS: &str = "EVAL 1 2 K K; EVAL_RO 1 1 K; FCALL f 1 K; BLMPOP 1 2 K K LEFT; SUBSCRIBE K K; SSUBSCRIBE K; \
    PSUBSCRIBE a*; PSUBSCRIBE ab*; PSUBSCRIBE *; CONFIG HELP; XINFO HELP; PUBSUB HELP; COMMAND; COMMAND HELP";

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
    (!flags.to_string().contains("movablekeys")).then(|| words.join(" "))
}

fn fill(template: &str, rng: &mut StdRng) -> String {
    let words = template.split(' ').map(|word| if word == "K" { NAMES.choose(rng).unwrap() } else { word });
    Vec::from_iter(words).join(" ")
}

/// The two servers hold different data, so only denials are compared.
fn denial(reply: &Reply) -> Option<String> {
    let text = reply.to_string();
    text.to_lowercase().contains("no permissions").then_some(text)
}

async fn compare(pair: &mut [Redis; 2], commands: &[String], rules: &str) -> usize {
    let expected = pair[0].pipeline(commands).await;
    let received = pair[1].pipeline(commands).await;
    let differences = commands.iter().zip(expected.iter().map(denial).zip(received.iter().map(denial)));
    let differences = Vec::from_iter(differences.filter(|(_, (expected, received))| expected != received));
    assert!(differences.is_empty(), "{rules}: {differences:?}");
    expected.iter().filter_map(denial).count()
}

#[tokio::test]
async fn rules_allow_what_they_allow_in_redis() {
    let Some(reference) = RedisServer::start_named("KV_REDIS_8").await else { return };
    let mut server = Server::new();
    let mut admins = [Redis::connect(&reference.address).await, server.start("--databases 1").await];
    let known_to_redis = admins[0].sorted("COMMAND LIST").await;
    let mut common = admins[1].sorted("COMMAND LIST").await;
    common.retain(|name| known_to_redis.contains(name));

    let descriptions = describe(&mut admins[0], &common).await;
    let own_descriptions = describe(&mut admins[1], &common).await;
    let categories_of = |description: &[Reply]| BTreeSet::from_iter(leaves(&description[6]));
    let pairs = descriptions.iter().zip(&own_descriptions).map(|(one, own)| (categories_of(one), categories_of(own)));
    let differences = Vec::from_iter(common.iter().zip(pairs).filter(|(_, (expected, own))| expected != own));
    assert!(differences.is_empty(), "{differences:?}");
    admins[1].expect(&format!("ACL SETUSER any +{}", known_to_redis.join(" +")), "OK").await;

    let categories = admins[0].sorted("ACL CAT").await;
    let mut templates = Vec::from_iter(common.iter().zip(&descriptions).filter_map(|(name, one)| template(name, one)));
    templates.extend(RUNNABLE.split("; ").chain(OTHERS.split("; ")).map(String::from));
    let patterns = Vec::from_iter(PATTERNS.split(' '));
    let rng = &mut StdRng::seed_from_u64(number("KV_SEED").unwrap_or(1));
    let mut denied = 0;
    let mut total = 0;
    for index in 0..USERS {
        let mut rules = vec![if index % 3 == 0 { "-@all" } else { "+@all" }.to_owned()];
        for _ in 0..rng.random_range(0..8) {
            let sign = ["+", "-"].choose(rng).unwrap();
            rules.push(match rng.random() {
                true => format!("{sign}@{}", categories.choose(rng).unwrap()),
                false => format!("{sign}{}", common.choose(rng).unwrap()),
            });
        }
        rules.extend((0..4).map(|_| patterns.choose(rng).unwrap().to_string()));
        let rules = format!("ACL SETUSER u reset on nopass {} +multi +exec +eval", rules.join(" "));
        let replies = [admins[0].ask(&rules).await, admins[1].ask(&rules).await];
        if replies[0] != replies[1] {
            // `%R~* %W~*` is stored as `~*`, after which no other pattern is valid.
            assert!(rules.contains("%R~*") && rules.contains("%W~*"), "{rules}: {replies:?}");
            continue;
        }
        if replies[0] != "OK" {
            continue;
        }

        let dry_runs = Vec::from_iter(templates.iter().map(|one| format!("ACL DRYRUN u {}", fill(one, rng))));
        denied += compare(&mut admins, &dry_runs, &rules).await;
        let mut commands = vec!["AUTH u any".to_owned()];
        for template in RUNNABLE.split("; ") {
            let command = fill(template, rng);
            commands.push(format!("EVAL \"return redis.pcall(unpack(ARGV))\" 0 {command}"));
            commands.extend([command.clone(), "MULTI".into(), command, "EXEC".into()]);
        }
        let mut users = [Redis::connect(&reference.address).await, Redis::connect(&server.address).await];
        denied += compare(&mut users, &commands, &rules).await;
        total += dry_runs.len() + commands.len();
    }
    assert!(denied > total / 10 && denied < total * 9 / 10, "{denied} of {total} commands were denied");
}
