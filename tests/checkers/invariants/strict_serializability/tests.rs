use super::super::sketch::Sketch;
use crate::history::transactions::Operation::{Append, Dequeue, Enqueue, Read, ReadQueues};
use crate::history::transactions::Value::{Ignored, Length};
use crate::history::transactions::{Element, Event, Form, Operation, Outcome, Value};
use crate::history::{ClientId, What};

/// The client that reads with `R 1`.
const STALE: u32 = 9;
const BOTH: &[Operation] = &[Append(0, 1), Append(1, 2)];

struct Case(Sketch);

fn case() -> Case {
    Case(Sketch::new())
}

fn list(elements: &[Element]) -> Value {
    Value::Elements(elements.to_vec())
}

impl Case {
    fn record(mut self, event: Event) -> Case {
        self.0.record(What::Transactions(event));
        self
    }

    fn begin(self, client: u32, operations: &[Operation]) -> Case {
        let (may_be_stale, operations) = (client == STALE, operations.to_vec());
        self.record(Event::Invoked {
            client: ClientId(client),
            node: 1,
            may_be_stale,
            tag: None,
            form: Form::Multi,
            operations,
        })
    }

    fn end(self, client: u32, outcome: Outcome) -> Case {
        self.record(Event::Completed { client: ClientId(client), outcome })
    }

    fn commit(self, client: u32, values: &[Value]) -> Case {
        self.end(client, Outcome::Committed(values.to_vec()))
    }

    fn run(self, operations: &[Operation], values: &[Value]) -> Case {
        self.begin(0, operations).commit(0, values)
    }

    fn fail(self, operations: &[Operation], outcome: fn(String) -> Outcome) -> Case {
        self.begin(0, operations).end(0, outcome(String::new()))
    }

    fn read(self, first: &[Element], second: &[Element]) -> Case {
        self.run(&[Read(0), Read(1)], &[list(first), list(second)])
    }

    fn read_stale(self, first: &[Element], second: &[Element]) -> Case {
        self.begin(STALE, &[Read(0), Read(1)]).commit(STALE, &[list(first), list(second)])
    }

    fn read_queues(self, elements: &[Element]) -> Case {
        self.run(&[ReadQueues], &[list(elements)])
    }

    #[track_caller]
    fn passes(self) {
        assert_eq!(self.0.findings("strict serializability"), [""; 0]);
    }

    #[track_caller]
    fn violates(self, expected: &str) {
        let findings = self.0.findings("strict serializability");
        assert!(findings.iter().any(|finding| finding.contains(expected)), "{findings:?}");
    }
}

fn written() -> Case {
    case().run(BOTH, &[Length(1), Length(1)])
}

#[test]
fn an_acknowledged_transaction_takes_effect_exactly_once() {
    written().read(&[1], &[2]).passes();
    written().read(&[], &[]).violates("is lost");
    written().read(&[1, 1], &[2, 2]).violates("duplicated");
    written().read(&[1, 7], &[2]).violates("never appended");
    case().run(BOTH, &[Length(2), Length(1)]).read(&[1], &[2]).violates("another position");
}

#[test]
fn a_refused_transaction_has_no_effect() {
    case().fail(BOTH, Outcome::Refused).read(&[], &[]).passes();
    case().fail(BOTH, Outcome::Refused).read(&[1], &[2]).violates("refused");
    case().fail(&[Enqueue(1)], Outcome::Refused).read_queues(&[1]).violates("refused");
}

#[test]
fn an_unknown_transaction_is_atomic_and_may_commit_late() {
    let unknown = || case().fail(BOTH, Outcome::Unknown).read(&[], &[]);
    unknown().passes();
    unknown().read(&[1], &[2]).passes();
    unknown().read(&[1], &[]).violates("part of its transaction");
    unknown().read(&[1], &[]).read(&[1], &[2]).violates("cycle");
    case().fail(&[Append(0, 1), Enqueue(2)], Outcome::Unknown).read(&[1], &[]).read_queues(&[]).violates("cycle");
}

#[test]
fn only_a_replica_read_may_be_stale() {
    written().read(&[], &[]).read(&[1], &[2]).violates("RealTime");
    written().read_queues(&[]).read(&[], &[]).read(&[1], &[2]).violates("RealTime");
    written().read_stale(&[], &[]).read(&[1], &[2]).passes();
}

#[test]
fn a_replica_read_sees_a_committed_state() {
    written().read_stale(&[1], &[]).read(&[1], &[2]).violates("cycle");
    written().read_stale(&[1, 1], &[2]).read(&[1], &[2]).violates("not a prefix");
    case().begin(1, BOTH).read_stale(&[1], &[2]).read(&[], &[]).read(&[1], &[2]).violates("cycle");
}

#[test]
fn concurrent_transactions_have_one_order() {
    let concurrent = || case().begin(1, BOTH).begin(2, &[Append(0, 3), Append(1, 4)]);
    concurrent().read(&[3, 1], &[4, 2]).passes();
    concurrent().read(&[3, 1], &[2, 4]).violates("WriteWrite");
}

#[test]
fn write_skew_is_a_cycle() {
    let values = [list(&[]), Length(1)];
    let skewed = case().begin(1, &[Read(1), Append(0, 1)]).run(&[Read(0), Append(1, 2)], &values).commit(1, &values);
    skewed.read(&[1], &[2]).violates("client 1 -ReadWrite-> client 0 -ReadWrite->");
}

#[test]
fn transactions_and_pipelines_read_their_own_writes() {
    case().run(&[Append(0, 1), Read(0)], &[Length(1), list(&[])]).read(&[1], &[]).violates("out of order");
    let pipeline = case().begin(1, &[Append(0, 1)]).begin(1, &[Read(0)]);
    pipeline.commit(1, &[Length(1)]).commit(1, &[list(&[])]).read(&[1], &[]).violates("Pipeline");
}

#[test]
fn queues_conserve_their_elements() {
    let filled = || case().run(&[Enqueue(1), Enqueue(2)], &[Ignored, Ignored]);
    let dequeued = || filled().run(&[Dequeue], &[list(&[1])]);
    dequeued().read_queues(&[2]).passes();
    dequeued().read_queues(&[1, 2]).violates("cycle");
    dequeued().read_queues(&[2, 2]).violates("duplicated");
    dequeued().run(&[Dequeue], &[list(&[1])]).violates("twice");
    filled().read_queues(&[2]).run(&[Dequeue], &[list(&[1])]).violates("cycle");
    filled().fail(&[Dequeue], Outcome::Unknown).read_queues(&[2]).passes();
    filled().fail(&[Dequeue], Outcome::Unknown).read_queues(&[]).violates("lost");
}

#[test]
fn invalid_replies_and_diverged_replicas_are_reported() {
    case().fail(BOTH, Outcome::Invalid).violates("invalid");
    let diverged = Event::Diverged { node: 1, operation: Read(0), replica: list(&[]), leader: list(&[1]) };
    case().record(diverged).violates("converge");
}
