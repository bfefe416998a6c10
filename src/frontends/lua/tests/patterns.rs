//! Compares the pattern functions with Lua's own, on random patterns that include malformed ones.

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{Budget, Reply, run_with};

const CASES: u64 = 10_000;
const SUBJECT: &str = "a a a a b b b A 1 ( ) [ ] - % ^ $ . \0 \x0b é";
const PATTERN: &str = "a a b . . * * + - - ? ( ) () (.-) (a*) (.) ((.?)b-) [ [^ ] [ab] [^a] [a-c] [%a-] []] ^ $ % %a %A \
                       %c %d %l %p %s %u %w %x %z %% %0 %1 %1 %2 %b %b() %baa %f %f[a] %f[%z] \0";
const TEMPLATE: &str = "x % %% %0 %1 %2";

const SCRIPT: &str = "
    local subject, pattern, template, number = unpack(ARGV)
    local results = {}
    local function record(...)
      for i = 1, select('#', ...) do
        local value = select(i, ...)
        results[#results + 1] = type(value) .. ' ' .. tostring(value)
      end
      return ...
    end
    record(pcall(string.find, subject, pattern))
    record(pcall(string.find, subject, pattern, number, true))
    record(pcall(string.match, subject, pattern, number))
    record(pcall(string.gsub, subject, pattern, template))
    record(pcall(string.gsub, subject, pattern, record, number))
    record(pcall(string.gsub, subject, pattern, {a = 1, b = false, 'first'}))
    local iterator = subject:gmatch(pattern)
    repeat local ok, found = record(pcall(iterator)) until not (ok and found)
    return table.concat(results, ', ')";

fn text(random: &mut SmallRng, pieces: &str, most: usize) -> String {
    let pieces: Vec<_> = pieces.split(' ').collect();
    (0..random.random_range(0..=most)).map(|_| *pieces.choose(random).unwrap()).collect()
}

#[test]
fn results_and_errors_equal_those_of_lua() {
    let lua = mlua::Lua::new();
    let reference = lua.load(SCRIPT).into_function().unwrap();
    for seed in 0..CASES {
        let random = &mut SmallRng::seed_from_u64(seed);
        let number = random.random_range(-9..12).to_string();
        let case = [text(random, SUBJECT, 10), text(random, PATTERN, 6), text(random, TEMPLATE, 3), number];
        lua.globals().set("ARGV", case.clone()).unwrap();
        let expected = Bytes::copy_from_slice(&reference.call::<mlua::LuaString>(()).unwrap().as_bytes());
        let actual = run_with(SCRIPT, &case.clone().map(Bytes::from), 0, &mut Budget::default());
        assert_eq!(actual, Ok(Reply::Bulk(expected)), "{case:?}");
    }
}
