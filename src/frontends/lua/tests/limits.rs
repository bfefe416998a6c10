//! Scripts that exceed a limit fail in time, and large ordinary scripts do not fail.

use std::time::Duration;

use super::{assert_true, run, run_with};
use crate::budget::{Budget, thread_cpu_time};

const HELPERS: &str = "
    local function copies(value, count) local t = {} for i = 1, count do t[i] = value end return t end
    local function shared() local t = {} for i = 1, 15 do t = copies(t, 10) end return t end
    local function spin() while true do end end
    local digits = function() return ('0'):rep(4e6) end ";

const ENDLESS: &[&str] = &[
    "spin()",
    "while true do pcall(spin) end",
    "return pcall(spin)",
    "xpcall(spin, spin)",
    "xpcall(error, spin)",
    "while true do coroutine.resume(coroutine.create(spin)) end",
    "tostring(setmetatable({}, {__tostring = spin}))",
    "load(math.random)",
    "while true do collectgarbage() end",
    "('a'):rep(1e6):match('(.-)=(.*)')",
    "('a'):rep(50):find(('a*'):rep(50) .. 'b')",
    "('('):rep(1e6):gsub('%b()', '')",
    "('a'):rep(1e6):gmatch('(.*)%1b')()",
    "('a'):rep(1e6):gfind('[' .. ('b'):rep(1e5) .. ']')()",
    "('a'):rep(8e6):find(('a'):rep(4e6) .. 'b', 1, true)",
    "('a'):rep(1e6):gsub('', ('%0'):rep(1e6))",
    "('a'):rep(1e6):gsub('', ('b'):rep(1e6))",
    "local s = ('a'):rep(8e6) .. 'b' local function f() s:gsub('b', f) end f()",
    "while true do (''):rep(2^31 - 1) end",
    "('a'):rep(1e9)",
    "local s = 'a' while true do s = s .. s end",
    "local s = digits() while true do local _ = s .. 'a' end",
    "local s = digits() while true do local _ = s + 1 end",
    "local s = digits() while true do s:upper() end",
    "local s = ('\\0'):rep(16e6) while s <= s do end",
    "coroutine.wrap(function() local s = ('\\0'):rep(8e6) while s <= s do end end)()",
    "math.max(unpack(copies(digits(), 7000)))",
    "bit.bor(unpack(copies(digits(), 7000)))",
    "('%d'):rep(7000):format(unpack(copies(digits(), 7000)))",
    "('%q'):rep(7000):format(unpack(copies(('a'):rep(1e6), 7000)))",
    "table.concat(copies(digits(), 7000))",
    "table.sort(copies(('\\0'):rep(1e6), 7000))",
    "table.insert({}, -2^31, 1)",
    "local t = copies(1, 1e5) while true do table.insert(t, 1, table.remove(t, 1)) end",
    "local t while true do t = {t} end",
    "local t, s = {}, ('a'):rep(1000) for i = 1e6, 1e7 do t[i] = i .. s end",
    "loadstring('local a return ' .. ('a and '):rep(1e5) .. 'a')",
    "local s = digits() while true do redis.call('set', s) end",
    "redis.call(unpack(copies(digits(), 7000)))",
    "local s = ('a'):rep(1e6) while true do redis.sha1hex(s) end",
    "cjson.encode(shared())",
    "cjson.encode_sparse_array(false, 0) cjson.encode({[2^30] = 1})",
    "cjson.decode('[' .. ('{},'):rep(4e6) .. '1]')",
    "cmsgpack.pack(shared())",
    "cmsgpack.unpack('\\221\\255\\255\\255\\255' .. ('\\144'):rep(1e7))",
    "struct.pack(('s'):rep(7000), unpack(copies(digits(), 7000)))",
    "return shared()",
    "return copies(digits(), 450)",
    "return copies({ok = digits()}, 450)",
];

/// Runs a script that must hit a limit, and returns the error.
fn assert_stopped(script: &str, cpu_time: Duration) -> String {
    let start = thread_cpu_time();
    let result = run_with(&format!("{HELPERS};{script}"), &[], 0, &mut Budget { cpu_time, ..Budget::default() });
    let elapsed = thread_cpu_time() - start;
    println!("{elapsed:>8.1?} {script}");
    let Err(error) = result else { panic!("{script} succeeded") };
    assert!(error.contains("Do less work"), "{script}: {error}");
    assert!(elapsed < cpu_time + Duration::from_secs(1), "{script} took {elapsed:?}");
    assert_true("return true");
    error
}

#[test]
fn endless_work_is_stopped() {
    for script in ENDLESS {
        assert_stopped(script, Duration::from_millis(100));
    }
}

#[test]
fn deterministic_limits_apply_without_the_clock() {
    // The hashes of these keys are multiples of 65535, so they collide only once the table has 65536 nodes.
    // If Lua's node layout or hash function changes, `vm::rehash` misses them and this test fails.
    let rehash = "local t = {} for i = 1, 33000 do t[2^52 + i * 65535] = 1 end";
    for (script, limit) in [
        ("spin()", "steps"),
        (rehash, "steps"),
        ("local t = {} for i = 1, 99 do t[i] = ('x'):rep(1e6 + i) end", "not enough memory"),
        ("local t = {} for i = 1, 40 do t[i] = ('x'):rep(1e6 + i) end redis.call(unpack(t))", "not enough memory"),
        ("return copies(digits(), 9)", "reply is larger"),
    ] {
        let error = assert_stopped(script, Duration::from_secs(5));
        assert!(error.contains(limit), "{script}: {error}");
    }
}

#[test]
fn depth_and_error_size_are_bounded() {
    for (script, expected) in [
        ("('a'):rep(5e5):find(('a?'):rep(5e5))", "pattern too complex"),
        ("local function f() ('a'):gsub('a', f) end f()", "stack overflow"),
        ("local function f() coroutine.wrap(f)() end f()", "stack overflow"),
        ("local t = {} t[1] = t return t", "nested too deeply"),
        ("local t = {} t.t = t cjson.encode_max_depth(1e9) cjson.encode(t)", "excessive nesting"),
        ("cjson.decode_max_depth(1e9) cjson.decode(('{\"a\":'):rep(1e5))", "too many nested"),
        ("cmsgpack.unpack(('\\145'):rep(1e5))", "nested too deeply"),
        ("cmsgpack.unpack(('\\1'):rep(1e5))", "stack overflow"),
        ("unpack({}, -2^31, 2^31 - 1)", "too many results"),
        ("error(('x'):rep(1e7))", "xxx"),
    ] {
        let error = run(script).unwrap_err();
        assert!(error.contains(expected) && error.len() < 20_000, "{script}: {error:.200}");
        // Again, with most of the C calls that Lua allows already on the stack.
        let nested = format!(
            "local result local function body() {script} end
            local function nest(n)
              if n == 0 then result = body() else ('a'):gsub('a', function() nest(n - 1) end) end
            end
            nest(190) return result"
        );
        assert!(run(&nested).is_err(), "{script}");
    }
}

/// Once the steps are used up every allocation fails, so this makes Lua fail at each of its allocations in turn.
#[test]
fn a_script_can_be_stopped_at_any_step() {
    let script = "local f = coroutine.wrap(function(...) coroutine.yield(...) error({}) end)
        f(('a'):rep(100):byte(1, -1)) pcall(f) xpcall(error, 1)
        local t = cmsgpack.unpack(cmsgpack.pack(cjson.decode('[3, 1, 2]'))) table.sort(t)
        return {table.concat(t):gsub('.', loadstring('return ... .. 1')), pcall(redis.call, 'fail')}";
    let expected = run(script).unwrap();
    for steps in 1.. {
        match run_with(script, &[], 0, &mut Budget { steps, ..Budget::default() }) {
            Ok(reply) => return assert_eq!(reply, expected),
            Err(error) => assert!(error.contains("steps"), "{steps}: {error}"),
        }
    }
}

#[test]
fn the_scripts_of_a_transaction_share_a_budget() {
    for script in ["for i = 1, 4e6 do end", "return ('x'):rep(12e6)"] {
        let mut budget = Budget::default();
        assert_eq!([(); 3].map(|()| run_with(script, &[], 0, &mut budget).is_ok()), [true, true, false], "{script}");
    }
}

#[test]
fn large_ordinary_scripts_succeed() {
    for script in [
        "local t = {} for i = 1, 1e5 do t[i * 1000] = i end return t[1000]",
        "local t = {} for i = 1, 3e4 do t[i] = math.random() end table.sort(t) return t[1] < t[3e4]",
        "local s = '' for i = 1, 5000 do s = s .. 'ten bytes.' end return #s == 5e4",
        "return select(2, ('word '):rep(2e5):gsub('%s+', '_')) == 2e5",
        "return #(('a'):rep(1e6) .. '=b'):match('^(.-)=(.*)') == 1e6",
        "return #cjson.decode(cjson.encode(copies({id = 1, name = ('n'):rep(80)}, 1e4))) == 1e4",
    ] {
        let start = thread_cpu_time();
        assert_true(&format!("{HELPERS};{script}"));
        println!("{:>8.1?} {script}", thread_cpu_time() - start);
    }
}

/// The index arithmetic of CVE-2025-46817.
#[test]
fn extreme_indexes_stay_outside_the_array() {
    assert_true(
        "for _, index in ipairs({-2^31, -2^31 + 1, -1, 0, 2^31 - 1}) do
            local t = {1, 2, 3}
            assert(t[index] == nil and rawget(t, index) == nil and unpack(t, index, index) == nil)
            t[index] = 'x'
            assert(t[index] == 'x' and unpack(t, index, index) == 'x' and table.concat(t) == '123')
        end
        assert(not pcall(unpack, {1}, 0, 2^31 - 1) and not pcall(unpack, {1}, -2^31, -1))
        return select('#', unpack({1}, -2^31, -2^31 + 4)) == 5",
    );
}
