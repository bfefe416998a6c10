//! Tests of the sandbox alone. tests/redis/scripts.txt compares its replies with those of Redis.

mod caching;
mod limits;
mod patterns;

use kv_resp::Protocol;

use super::*;

fn commands(arguments: &[Bytes]) -> Reply {
    match &arguments[0][..] {
        b"fail" => Reply::Error("CODE it failed".into()),
        b"panic" => panic!("a bug in a command"),
        b"types" => Reply::Array(vec![
            Reply::Double("1.5".into()),
            Reply::Boolean(false),
            Reply::BigNumber("12".into()),
            Reply::Verbatim { format: *b"txt", text: "v".into() },
            Reply::Set(vec![Reply::text("s")]),
            Reply::Pairs(vec![(Reply::Integer(1), Reply::OK)]),
        ]),
        _ => Reply::OK,
    }
}

fn run_with(source: &str, arguments: &[Bytes], seed: u64, budget: &mut Budget) -> Result<Reply, String> {
    let source = &Bytes::from(source.to_owned());
    let invocation =
        Invocation { shebang: None, source, keys: &["k".into()], arguments, protocol: Protocol::Resp3, seed };
    execute(invocation, budget, &mut |words, _| commands(words)).map_err(|error| format!("{error:?}"))
}

fn run(source: &str) -> Result<Reply, String> {
    run_with(source, &[], 0, &mut Budget::default())
}

#[track_caller]
fn assert_true(source: &str) {
    assert_eq!(run(source), Ok(Reply::Integer(1)), "{source}");
}

#[test]
fn only_a_call_that_is_a_statement_discards_its_reply() {
    let source = &Bytes::from(
        "local call = redis.call call('a') redis.pcall('a') local n = call('a') pcall(call, 'a') return call('a')",
    );
    let invocation =
        Invocation { shebang: None, source, keys: &[], arguments: &[], protocol: Protocol::Resp2, seed: 0 };
    let mut discarded = vec![];
    let mut record = |_: &[Bytes], reply_use: crate::ReplyUse| {
        discarded.push(reply_use == crate::ReplyUse::Discarded);
        Reply::OK
    };
    execute(invocation, &mut Budget::default(), &mut record).unwrap();
    assert_eq!(discarded, [true, true, false, false, false]);
}

#[test]
fn setresp_selects_how_replies_are_converted() {
    assert_eq!(run("redis.setresp(3) return redis.call('types')"), Ok(commands(&["types".into()])));
    let flat = r#"["1.5",0,"12","v",["s"],[1,{"ok":"OK"}]]"#;
    assert_eq!(run("return cjson.encode(redis.call('types'))"), Ok(Reply::text(flat)));
}

#[test]
fn only_a_raised_error_fails_the_script() {
    assert_eq!(run("return redis.pcall('fail')"), Ok(Reply::Error("CODE it failed".into())));
    assert!(run("redis.call('fail')").unwrap_err().contains("CODE it failed script: "));
    assert!(run("error({})").unwrap_err().contains("ERR unknown error"));
}

#[test]
fn a_script_cannot_catch_a_panic() {
    for source in [
        "redis.pcall('panic') return 1",
        "while true do pcall(redis.call, 'panic') end",
        "coroutine.resume(coroutine.create(function() redis.call('panic') end)) return 1",
        "return string.gsub('a', 'a', function() table.sort({1, 2}, function() redis.call('panic') end) end)",
    ] {
        let payload = std::panic::catch_unwind(|| run(source)).expect_err(source);
        assert_eq!(payload.downcast_ref(), Some(&"a bug in a command"));
        assert_true("return redis.call('ping').ok == 'OK'");
    }
}

#[test]
fn check_compiles_without_running() {
    assert_eq!(
        check(b"#!lua flags=no-writes\nerror()"),
        Ok(Flags { has_shebang: true, no_writes: true, allow_oom: false })
    );
    assert_eq!(flags(b"not Lua"), Ok(Flags::default()));
    assert!(check(b"not Lua").is_err());
    assert!(flags(&vec![b' '; 5 << 20]).is_err());
}

#[test]
fn random_numbers_depend_only_on_the_seed() {
    let draw = |seed| run_with("return math.random(1e9), math.randomseed(7)", &[], seed, &mut Budget::default());
    assert_eq!(draw(1), draw(1));
    assert_ne!(draw(1), draw(2));
}

#[test]
fn scripts_for_earlier_releases_still_run() {
    assert_true("#!lua name=x\nreturn 1");
    assert_true("ARGV = {1} function redis.first() return ARGV[1] end return redis.first()");
    assert_true("local _, e = pcall(redis.call, 'fail') return e.err == 'CODE it failed' and not e:upper().err");
}

#[test]
fn nothing_carries_over_between_runs() {
    // Visits every table that a script can reach.
    let walk = "local seen, order = {}, {}
        local function walk(value)
          if type(value) ~= 'table' or seen[value] then return end
          seen[value], order[#order + 1] = true, value
          for _, inner in pairs(value) do walk(inner) end
          walk(getmetatable(value))
          walk(select(2, pairs(value)))
        end
        walk(_G) walk(getmetatable(''))";
    assert_true(&format!(
        "{walk} for _, t in ipairs(order) do
          pcall(function() t[9] = 1 end) pcall(rawset, t, 9, 1) pcall(table.insert, t, 9, 1)
          pcall(setmetatable, t, {{__index = {{[9] = 1}}}})
        end return #order > 12"
    ));
    assert_true(&format!(
        "{walk} for _, t in ipairs(order) do assert(select(2, pcall(function() return t[9] end)) ~= 1) end return 1"
    ));
    for (change, is_unchanged) in [
        ("cjson.encode_number_precision(1)", "cjson.encode(123) == '123'"),
        ("collectgarbage('setpause', 1e6)", "collectgarbage('setpause', 200) == 200"),
        ("redis.call = 1 redis, KEYS = nil", "redis.call(KEYS[1]).ok == 'OK'"),
        ("pcall(error, {err = 'a'})", "('a').err == nil"),
        ("ARGV[1] = ('x'):rep(1e7)", "gcinfo() < 1000"),
    ] {
        run(change).unwrap();
        assert_true(&format!("return {is_unchanged}"));
    }
}
