//! Tests of the linearizability checker on constructed histories.

use std::ops::Range;

use kv_checkers::linearizability::{CheckError, Outcome, Record, check};
use kv_checkers::redis_model::Operation;
use kv_test_support::resp::Reply;

fn record(client: usize, span: Range<usize>, command: &str, reply: &str) -> Record {
    let reply = match reply.split_at(1) {
        ("+", status) => Reply::Status(status.into()),
        ("-", error) => Reply::Error(error.into()),
        (":", number) => Reply::Integer(number.parse().unwrap()),
        ("$", value) => Reply::Bulk(value.into()),
        _ => Reply::Null,
    };
    let (operation, outcome) = (Operation::parse(command), Outcome::of(Some(reply)));
    Record { client, operation, invoked: span.start, completed: span.end, outcome }
}

/// The commands with an unknown outcome belong to a second client.
fn sequential(steps: &[(&str, &str)]) -> Vec<Record> {
    let client = |reply: &str| usize::from(reply == "-UNKNOWN");
    let steps = steps.iter().enumerate();
    steps.map(|(i, (command, reply))| record(client(reply), 2 * i..2 * i + 1, command, reply)).collect()
}

fn is_violation(history: &[Record]) -> bool {
    matches!(check(history), Err(CheckError::Violation(_)))
}

#[test]
fn a_read_may_miss_only_a_concurrent_write() {
    assert_eq!(check(&[record(0, 0..2, "SET 1", "+OK"), record(1, 1..3, "GET", "nil")]), Ok(()));
    assert!(is_violation(&[record(0, 0..1, "SET 1", "+OK"), record(1, 2..3, "GET", "nil")]));
}

#[test]
fn a_pipeline_takes_effect_in_order() {
    assert!(is_violation(&[record(0, 0..2, "SET 1", "+OK"), record(0, 1..3, "GET", "nil")]));
}

#[test]
fn a_write_of_the_current_value_may_take_effect_late() {
    let history = [
        record(0, 0..1, "SET 1", "+OK"),
        record(0, 2..5, "SET 1", "+OK"),
        record(1, 3..4, "DEL", ":1"),
        record(1, 6..7, "GET", "$1"),
    ];
    assert_eq!(check(&history), Ok(()));
}

#[test]
fn a_refused_write_has_no_effect() {
    assert_eq!(check(&sequential(&[("INCR", "-NOREPLICAS"), ("GET", "nil")])), Ok(()));
    assert!(is_violation(&sequential(&[("INCR", "-NOREPLICAS"), ("GET", "$1")])));
}

#[test]
fn a_write_with_unknown_outcome_takes_effect_at_most_once() {
    let mut steps = vec![("INCR", "-UNKNOWN")];
    steps.extend([("GET", "nil"); 100]);
    assert_eq!(check(&sequential(&steps)), Ok(()));
    steps.push(("GET", "$1"));
    assert_eq!(check(&sequential(&steps)), Ok(()));
    steps.push(("GET", "$2"));
    assert!(is_violation(&sequential(&steps)));
}

#[test]
fn a_write_with_unknown_outcome_precedes_the_next_command_of_its_client() {
    let history =
        |found| [record(0, 0..1, "SET 1", "-UNKNOWN"), record(0, 2..3, "SET 2", "+OK"), record(1, 4..5, "GET", found)];
    assert_eq!(check(&history("$2")), Ok(()));
    assert!(is_violation(&history("$1")));
}

#[test]
fn a_history_with_many_unknown_outcomes_is_accepted() {
    let round = [("SET 1", "+OK"), ("APPEND 2", "-UNKNOWN"), ("INCR", "-UNKNOWN"), ("GET", "$1"), ("GET", "$12")];
    assert_eq!(check(&sequential(&round.repeat(60))), Ok(()));
}

#[test]
fn a_lost_expiry_is_a_violation() {
    assert!(is_violation(&sequential(&[("SET 1 EX 1000000", "+OK"), ("INCR", ":2"), ("TTL", ":-1")])));
}
