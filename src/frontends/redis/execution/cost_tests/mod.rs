//! Checks the complexity that `docs/reference/complexity.md` states for each command of the table.

mod buckets;
mod calls;
mod largest;
mod meter;

use std::collections::BTreeSet;

use bytes::Bytes;

use self::buckets::{Bucket, Ordinary, Transactional};
use self::calls::{ATOMIC_CALLS, ATOMIC_FIXTURE, CALLS, FIXTURE, HASH_CALLS, UNMEASURED, expand, lines};
use self::meter::Cost;
use crate::arguments::split;
use crate::table::{self, Access, Call, Command, Handler};

const SMALL_LEN: usize = 150;
const SCALE: usize = 100;
const FILLED_MS: u64 = 1000;
const MEASURED_MS: u64 = 5000;

/// How a cost changes with the size of the data, for a call that concerns only a few elements.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Growth {
    AtMostLogarithmic,
    Linear,
    Superlinear,
}

impl Growth {
    fn stated(command: &Command, pages_strings: bool) -> Option<Growth> {
        let name = format!("`{}`", command.name.split('|').next()?.to_uppercase());
        let rows =
            include_str!("../../../../../docs/reference/complexity.md").lines().filter(|line| line.starts_with("| O("));
        let cells = rows.map(|row| Vec::from_iter(row.split('|'))).find(|cells| cells[2].contains(&name))?;
        match cells[1].trim() {
            "O(1)" | "O(log N)" | "O(M log N)" | "O(M + log N)" => Some(Growth::AtMostLogarithmic),
            "O(M + log L)" if pages_strings => Some(Growth::AtMostLogarithmic),
            "O(M + log L)" | "O(N)" | "O(N log N)" | "O(L)" | "O(K)" => Some(Growth::Linear),
            _ => None,
        }
    }

    /// The larger trees have one more level, fuller branches, and fewer elements that share a page. The constants
    /// cover a bisection, which reads hardly any page of a small tree.
    fn measured(small: Cost, large: Cost) -> Growth {
        let is_within =
            |factor| large.pages <= factor * small.pages + 24 && large.bytes <= factor * small.bytes + (64 << 10);
        match (is_within(6), is_within(2 * SCALE)) {
            (true, _) => Growth::AtMostLogarithmic,
            (false, true) => Growth::Linear,
            (false, false) => Growth::Superlinear,
        }
    }
}

fn parse(line: &str, len: usize) -> Vec<Call> {
    expand(line, len).iter().map(|command| table::resolve(split(command)).expect(line)).collect()
}

fn fill(bucket: &mut impl Bucket, fixture: &str, len: usize) {
    for line in lines(fixture) {
        for call in parse(line, len) {
            let (reply, _) = bucket.run(call, FILLED_MS, true).unwrap();
            assert!(!reply.starts_with(b"-"), "{line}: {reply:?}");
        }
    }
}

fn run(bucket: &mut impl Bucket, line: &str, len: usize) -> Option<(Bytes, Cost)> {
    bucket.run(parse(line, len).remove(0), MEASURED_MS, false)
}

fn all_calls() -> String {
    [CALLS, ATOMIC_CALLS, HASH_CALLS, &HASH_CALLS.replace(" hash", " expired")].join(";")
}

/// A call that grows less than stated also fails, which shows that the measurement can tell the two apart.
fn compare<B: Bucket>(new: impl Fn() -> B, fixture: &str, calls: &str) {
    let (mut buckets, mut failures) = ([SMALL_LEN, SCALE * SMALL_LEN].map(|len| (new(), len)), vec![]);
    buckets.iter_mut().for_each(|(bucket, len)| fill(bucket, fixture, *len));
    for line in lines(calls) {
        let results = buckets.each_mut().map(|(bucket, len)| run(bucket, line, *len));
        let [Some((_, small)), Some((reply, large))] = results else { continue };
        let growth = Growth::measured(small, large);
        let report = format!("{line}: {growth:?}, from {small:?} to {large:?}");
        println!("{report}");
        if reply.starts_with(b"-") {
            failures.push(format!("{line}: {reply:?}"));
        } else if Some(growth) != Growth::stated(parse(line, 1)[0].command, B::PAGES_STRINGS) {
            failures.push(report);
        }
    }
    assert!(failures.is_empty(), "these calls contradict docs/reference/complexity.md: {failures:#?}");
}

#[test]
fn every_command_on_data_has_a_stated_complexity_and_a_call() {
    let called = BTreeSet::from_iter(lines(&all_calls()).map(|line| parse(line, 1)[0].command.name).chain(UNMEASURED));
    for command @ Command { name, access, handler, .. } in table::indexed() {
        let runs_others = matches!(handler, Handler::Container(_) | Handler::Scripting(_)) || *name == "exec";
        if matches!(access, Access::Read | Access::Write | Access::Update) && !runs_others {
            assert!(Growth::stated(command, true).is_some(), "add {name} to docs/reference/complexity.md");
            let is_linear = Growth::stated(command, true) == Some(Growth::Linear);
            assert!(is_linear || called.contains(name), "add a call of {name} to calls.rs");
        }
    }
}

#[test]
fn costs_are_as_stated_in_a_transactional_bucket() {
    compare(Transactional::new, &[FIXTURE, ATOMIC_FIXTURE].join(";"), &all_calls());
}

#[test]
fn costs_are_as_stated_in_an_ordinary_bucket() {
    compare(|| Ordinary::new(false), &[FIXTURE, ATOMIC_FIXTURE].join(";"), &all_calls());
}

#[test]
fn costs_are_as_stated_in_a_bucket_that_merges() {
    compare(|| Ordinary::new(true), FIXTURE, &[CALLS, HASH_CALLS].join(";"));
}

#[test]
fn an_oversized_result_is_refused_before_it_is_built() {
    let (mut bucket, len) = (Transactional::new(), 20_000);
    fill(&mut bucket, "RPUSH tiny <x>; RPUSH one t; SETRANGE t 9999 x; SADD set <%>", len);
    bucket.bytes_max = 100_000;
    for line in lines(
        "LRANGE tiny 0 -1; LPOP tiny 20000; LPOS tiny x COUNT 0; SORT tiny ALPHA; COPY tiny to; SMEMBERS set;
         SSCAN set 0 COUNT 20000; SRANDMEMBER set -99999999; SUNION <set>; SORT one ALPHA <GET *>",
    ) {
        let (reply, cost) = run(&mut bucket, line, 500).unwrap();
        assert!(reply.starts_with(b"-") && cost.bytes < 5 * bucket.bytes_max, "{line}: {cost:?}");
    }
}
