//! Calls do not pay for the size of their source, and see nothing of earlier calls.

use std::time::Duration;

use super::*;
use crate::interpreter::Interpreter;
use crate::pool::Pool;

/// Calls the function `f`, whose library has `others` besides.
fn library(top_level: &str, body: &str, others: usize) -> String {
    let other = |number| format!("redis.register_function('f{number}', function() return {number} end)\n");
    let others = String::from_iter((0..others).map(other));
    format!("#!lua function=f\n{top_level}\nredis.register_function('f', function(_, args) {body} end)\n{others}")
}

fn steps(source: &str) -> usize {
    let mut budget = Budget::timed(Duration::from_secs(60));
    let before = budget.steps;
    assert_eq!(run_with(source, &[], 0, &mut budget), Ok(Reply::Integer(1)), "{source:.300}");
    before - budget.steps
}

#[track_caller]
fn assert_cached(source: &str) {
    steps(source);
    let later = [(); 3].map(|()| steps(source));
    assert!(later.iter().all(|steps| *steps < 500), "{later:?} steps: {source:.300}");
}

#[test]
fn a_large_source_is_compiled_and_registered_once() {
    assert_cached(&library("", "return 1", 3000));
    assert_cached(&library("local t = {} for i = 1, 1e5 do t[i] = i end", "t[2] = t[2] - 1 return t[2]", 0));
    assert_cached(&format!("if ARGV[1] then {} end return 1", "pcall(function() return 2 end) ".repeat(5000)));
}

#[test]
fn a_library_stays_loaded_on_another_thread_and_after_a_failure() {
    let source = library("local n = 0", "n = n + 1 while args[1] do assert(args[1] == 'spin') end return n", 500);
    std::thread::scope(|scope| scope.spawn(|| steps(&source)).join().unwrap());
    for failure in ["spin", "raise"] {
        run_with(&source, &[failure.into()], 0, &mut Budget { steps: 1000, ..Budget::default() }).unwrap_err();
        assert!(steps(&source) < 500);
    }
}

#[test]
fn changes_to_a_library_are_undone() {
    let top_level = "local n, t = 0, {3, 1, 2, inner = {}} local proxy = setmetatable({}, {__newindex = t.inner})";
    let check = "assert(n == 0 and table.concat(t) == '312' and not next(t.inner) and not t.x and not proxy.x)";
    for change in [
        "n = 1 n = {}",
        "t.x, t[1], t[3] = 1, 5, nil t.x = 2",
        "t.inner.x = args t.inner = nil t = nil collectgarbage()",
        "rawset(t, 'x', 1) proxy.x = 1",
        "table.sort(t) table.insert(t, 1, 7) table.remove(t)",
        "getmetatable(proxy).__index = {x = 1}",
        "coroutine.wrap(function() n, t.x = 1, 1 end)()",
    ] {
        assert_cached(&library(top_level, &format!("{check} {change} return 1"), 50));
    }
}

#[test]
fn a_library_is_loaded_again_after_a_change_that_cannot_be_undone() {
    for (top_level, body) in [
        ("local t = {}", "local x = t.x setmetatable(t, {__index = {x = 2}}) return x or 1"),
        ("local t = {}", "for i = 1, 2e4 do t[#t + 1] = i end return #t == 2e4"),
        ("local next = ('ab'):gmatch('.')", "return next() == 'a'"),
        ("local next = coroutine.wrap(function() coroutine.yield(1) end)", "return next()"),
        ("local t = {0}", "t[1] = t[1] + 1 pcall(rawset, t, 0/0, 1) return t[1]"),
        ("cjson.encode_number_precision(1)", "return cjson.encode(123) == '1e+02'"),
        ("math.randomseed(1) local first = math.random() math.randomseed(1)", "return math.random() == first"),
    ] {
        (0..3).for_each(|_| assert_true(&library(top_level, body, 0)));
    }
}

#[test]
fn a_function_can_be_stopped_at_any_step() {
    let body = "for i = 1, 20 do n, t[#t + 1], t.s = n + 1, {}, t.s .. i collectgarbage('step') end
        return n == 20 and #t == 20 and #t.s == 31";
    for steps in 1..1000 {
        // A new source is stopped while it loads.
        let source = library(&format!("local n, t = 0, {{s = ''}} -- {}", steps / 10), body, 0);
        let _ = run_with(&source, &[], 0, &mut Budget { steps, ..Budget::default() });
        assert_true(&source);
    }
}

#[test]
fn the_meter_expects_the_large_strings_of_a_library() {
    let source = library("local s = ('\\0'):rep(16e6)", "while args[1] and s <= s do end return 1", 0);
    assert_true(&source);
    let mut budget = Budget::timed(Duration::from_millis(10));
    let before = budget.steps;
    run_with(&source, &["spin".into()], 0, &mut budget).unwrap_err();
    assert!(before - budget.steps < steps(&source) + 20);
}

#[test]
fn the_pool_evicts_the_least_recently_used() {
    let pool = Pool::new(Interpreter::new(true).unwrap().heap_bytes() * 5 / 2);
    let is_cached = |source: &str| {
        pool.with(source.to_owned().into(), false, |slot| slot.replace(Interpreter::new(true).unwrap()).is_some())
    };
    assert_eq!(["a", "b", "a", "c", "a", "b"].map(is_cached), [false, false, true, false, true, false]);
}
