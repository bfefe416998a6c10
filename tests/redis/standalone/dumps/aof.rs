//! The load of append-only files that no running Redis would write on request.

use super::*;

const AOF: &str = "--databases 3 --appendonly yes";
const SMALL_MESSAGES: &str = "--kv-set limits.message_bytes_max 16777216";

fn commands(text: &str) -> Vec<u8> {
    text.split("; ").flat_map(encode).collect()
}

#[tokio::test]
async fn no_key_expires_before_the_last_command() {
    let mut server = Server::new();
    // The keys of the preamble expired in 1970.
    let expired = |name: &[u8]| [b"\xfc\x01\0\0\0\0\0\0\0\x00\x01", name, b"\x011"].concat();
    let list = b"\xfc\x01\0\0\0\0\0\0\0\x01\x01l\x01\x01a".into();
    let preamble =
        [b"REDIS0009\xfe\x00".to_vec(), expired(b"p"), expired(b"q"), list, b"\xff\0\0\0\0\0\0\0\0".into()].concat();
    let tail = commands(
        "PERSIST p; INCR q; PERSIST l; SET extended 1 PXAT 5; PEXPIREAT extended 4000000000000 GT; \
         SET gone 1 EXAT 5; INCR gone; SETEX relative 1000 1; SET far 1 PXAT 9000000000000; \
         HSET h a 1 b 2 c 3; HPEXPIREAT h 5 FIELDS 2 a b; HPEXPIREAT h 4000000000000 GT FIELDS 1 a; \
         SET century 1 PXAT 1700000000000; PEXPIREAT century 5000000000000 GT; \
         HSETEX fields PXAT 5 FIELDS 1 a 1; COPY fields copy DB 0; HPEXPIREAT copy 5000000000000 GT FIELDS 1 a; \
         XADD s MAXLEN = 1 LIMIT 10 1-1 limit 1; \
         MULTI; SET moved 1 PXAT 5; MOVE moved 1; SELECT 1; PERSIST moved; EXEC; SWAPDB 1 2; SET last 1",
    );
    fs::write(server.path("appendonly.aof"), [preamble, b"#TS:1\r\n".into(), tail].concat()).unwrap();

    let mut redis = server.start(&format!("{AOF} --min-replicas-to-write 1 --requirepass pw")).await;
    redis.expect("AUTH pw; MGET p q extended gone moved", "[1, nil, 1, nil, nil]").await;
    redis.expect("PEXPIRETIME extended", "4000000000000").await;
    redis.expect("DBSIZE", "9").await;
    redis.expect("LLEN l", "1").await;
    redis.expect("PEXPIRETIME century", "5000000000000").await;
    redis.expect("HPEXPIRETIME copy FIELDS 1 a", "[5000000000000]").await;
    redis.expect("PEXPIRETIME far", "9000000000000").await;
    assert!((1..=1000).contains(&redis.last_reply("TTL relative").await.parse::<i64>().unwrap()));
    redis.expect("HPEXPIRETIME h FIELDS 3 a b c", "[4000000000000, -2, -1]").await;
    redis.expect("XRANGE s - +", "[[1-1, [limit, 1]]]").await;
    redis.expect("SELECT 1; KEYS *", "[last]").await;
    redis.expect("SELECT 2; TTL moved", "-1").await;
}

#[tokio::test]
async fn a_ttl_that_a_logged_script_sets_does_not_end_during_the_load() {
    let mut server = Server::new();
    let set = r#"EVAL "for _, key in ipairs(KEYS) do redis.call('set', key, 1, 'px', 1000) end" 2 kept gone"#;
    let now = "local function now() local time = redis.call('time') return time[1] + time[2] / 1e6 end";
    let wait = format!(r#"EVAL "{now} local start = now() while now() < start + 1.1 do end" 0"#);
    fs::write(server.path("appendonly.aof"), commands(&format!("{set}; {wait}; PERSIST kept"))).unwrap();
    server.start(AOF).await.expect("MGET kept gone", "[1, nil]").await;
}

#[tokio::test]
async fn a_command_may_exceed_the_limits_of_a_transaction() {
    let mut server = Server::new();
    // The list has 6 MB, and a transaction may read or write 4 MiB.
    let push = format!("RPUSH list{}", format!(" {}", "x".repeat(10_000)).repeat(600));
    let rest = "LREM list 0 absent; COPY list copy; SORT list BY nosort STORE sorted; RENAME copy renamed; \
                COPY list other DB 2; MOVE list 1; SWAPDB 1 2";
    fs::write(server.path("appendonly.aof"), commands(&format!("{push}; {rest}"))).unwrap();
    let options = format!("{AOF} {SMALL_MESSAGES}");
    server.start(&options).await.expect("COPY sorted again", "-ERR").await;
    let mut redis = server.start(&options).await;
    for key in ["0; LLEN renamed", "0; LLEN sorted", "1; LLEN other", "2; LLEN list"] {
        redis.expect(&format!("SELECT {key}"), "600").await;
    }
}

#[tokio::test]
async fn a_cluster_grows_at_once_after_a_command_that_fits_in_no_message() {
    let server = Server::new();
    let push = format!("RPUSH list{}", format!(" {}", "x".repeat(10_000)).repeat(1800));
    fs::write(server.path("appendonly.aof"), commands(&format!("{push}; MOVE list 1"))).unwrap();
    let ([_first, second, _third], _) = grow_from(server, &format!("{AOF} {SMALL_MESSAGES}")).await;
    Redis::connect(&second.address).await.expect("SELECT 1; LLEN list", "1800").await;
}

#[tokio::test]
async fn a_corrupt_tail_is_left_out_up_to_the_configured_size() {
    let mut server = Server::new();
    fs::write(server.path("appendonly.aof"), [commands("SET a 1; MULTI; SET b 1"), vec![0; 600]].concat()).unwrap();
    let options = format!("{AOF} --aof-load-truncated no --aof-load-corrupt-tail-max-size");
    assert_contains(&server.refusal(&format!("{options} 600")).await, &["aof-load-corrupt-tail-max-size 601"]);
    server.start(&format!("{options} 601")).await.expect("KEYS *", "[a]").await;
}

#[tokio::test]
async fn a_deleted_entry_stays_pending_until_it_is_claimed_again() {
    let mut server = Server::new();
    let claim = |id: &str| format!("XCLAIM s g c 0 {id} TIME 5 RETRYCOUNT 2 JUSTID FORCE");
    let claims = ["1-0", "2-0", "2-0"].map(claim).join("; ");
    fs::write(server.path("appendonly.aof"), commands(&format!("XADD s 3 a b; XGROUP CREATE s g 3; {claims}")))
        .unwrap();
    let mut redis = server.start(AOF).await;
    redis.expect(&format!("{}; XPENDING s g", claim("2-0")), "[1, 1-0, 1-0, [[c, 1]]]").await;
}

#[tokio::test]
async fn an_idempotent_message_is_added_once() {
    let mut server = Server::new();
    // A message expires by the time in its entry's ID.
    let logged = "XADD s IDMP p 1 9000000000000-0 a b; XADD s IDMPAUTO p MAXLEN 5 9000000000001-0 a b; \
                  XADD s IDMP p 1 * a b; XADD trimmed IDMP p 1 MAXLEN 0 5-0 a b";
    fs::write(server.path("appendonly.aof"), commands(logged)).unwrap();
    let mut redis = server.start(AOF).await;
    redis.expect("XADD s IDMP p 1 * a b", "9000000000000-0").await;
    redis.expect("XLEN s", "2").await;
    redis.expect("XLEN trimmed", "0").await;
}

#[tokio::test]
async fn only_the_last_file_may_be_cut() {
    let mut server = Server::new();
    let directory = server.path("appendonlydir");
    fs::create_dir(&directory).unwrap();
    let write =
        |suffix: &str, bytes: &[u8]| fs::write(directory.join(format!("appendonly.aof.{suffix}")), bytes).unwrap();
    let whole = commands("SELECT 1; SET a 1; FLUSHALL; SET b 1");
    write("1.base.aof", &whole[..whole.len() - 1]);
    assert_contains(&server.refusal(AOF).await, &["manifest", "missing"]);
    write("manifest", b"file appendonly.aof.1.base.aof seq 1 type b\nfile appendonly.aof.1.incr.aof seq 1 type i\n");
    assert_contains(&server.refusal(AOF).await, &["another file follows"]);
    write("1.base.aof", &whole);
    assert_contains(&server.refusal(AOF).await, &["appendonly.aof.1.incr.aof"]);
    write("1.incr.aof", &[commands("SET c 1"), vec![0; 9]].concat());
    assert_contains(&server.refusal(AOF).await, &["redis-check-aof"]);
    write("1.incr.aof", &commands("SET c 1; SECRET d 1"));
    assert_contains(&server.refusal(AOF).await, &["'secret' is unknown"]);
    write("1.incr.aof", &commands("SET c 1; MULTI; SET d 1; SWAPDB 0 1"));
    assert_contains(&server.refusal(&format!("{AOF} --aof-load-truncated no")).await, &["aof-load-truncated yes"]);

    let mut redis = server.start(AOF).await;
    redis.expect("KEYS *", "[c]").await;
    redis.expect("SELECT 1; KEYS *", "[b]").await;
    assert!(server.shut_down("SHUTDOWN").await);
    assert_eq!(fs::read(server.path("appendonlydir.before-kv/appendonly.aof.1.base.aof")).unwrap(), whole);
    assert_eq!(fs::read(server.path("appendonly.aof")).unwrap(), fs::read(server.path("dump.rdb")).unwrap());
}
