//! Generates random transactions over a sliding window of lists.
//!
//! The window keeps reads short. It also leaves lists behind that are never written again, so that later writes do not
//! repair a replica that has stored a wrong record.

use std::cell::Cell;

use kv_checkers::history::transactions::{Element, Form, ListId, Operation, Tag};
use rand::RngExt;
use rand::rngs::StdRng;

use super::request::{Request, is_string};

const WINDOW: u32 = 6;
/// The window advances by one list after this many elements.
const ELEMENTS_PER_LIST: u32 = 12;

pub struct Generator {
    pub tag: Tag,
    elements: Cell<Element>,
    prefers_queues: bool,
}

impl Generator {
    pub fn new(tag: Tag, prefers_queues: bool) -> Generator {
        Generator { tag, elements: Cell::new(0), prefers_queues }
    }

    /// One transaction or a pipeline.
    pub fn writes(&self, rng: &mut StdRng) -> Vec<Request> {
        if self.prefers_queues && rng.random_ratio(3, 4) {
            let operation =
                if rng.random_ratio(1, 3) { Operation::Enqueue(self.element()) } else { Operation::Dequeue };
            return vec![Request::new(self.tag, Form::Multi, vec![operation, self.append(rng)], rng)];
        }
        let (form, operations) = match rng.random_range(0..12) {
            0 => (Form::Command, vec![Operation::Dequeue]),
            1 => (Form::Command, vec![Operation::Move]),
            2 | 3 => (Form::Watch, vec![Operation::Read(self.list(rng)), self.append(rng), self.operation(rng)]),
            4 | 5 => return (0..rng.random_range(2..=4)).map(|_| self.nonblocking(rng)).collect(),
            _ => return vec![self.nonblocking(rng)],
        };
        vec![Request::new(self.tag, form, operations, rng)]
    }

    pub fn read(&self, rng: &mut StdRng) -> Request {
        if self.prefers_queues {
            return Request::new(self.tag, atomic_form(rng), vec![Operation::ReadQueues], rng);
        }
        let recent = self.first().saturating_sub(WINDOW / 2)..self.first() + WINDOW;
        let (form, operations) = match rng.random_range(0..6) {
            0 | 1 => (Form::Command, vec![Operation::Read(rng.random_range(recent))]),
            2 | 3 => (Form::Command, recent.filter(|list| is_string(*list)).map(Operation::Read).collect()),
            4 => (atomic_form(rng), vec![Operation::ReadQueues, Operation::Read(self.list(rng))]),
            _ => (atomic_form(rng), (0..3).map(|_| Operation::Read(self.list(rng))).collect()),
        };
        Request::new(self.tag, form, operations, rng)
    }

    pub fn read_every_list(&self) -> impl Iterator<Item = Operation> {
        (0..self.first() + WINDOW).map(Operation::Read)
    }

    pub fn append(&self, rng: &mut StdRng) -> Operation {
        Operation::Append(self.list(rng), self.element())
    }

    pub fn nonblocking(&self, rng: &mut StdRng) -> Request {
        let (form, operations) = match rng.random_range(0..8) {
            0 => return self.read(rng),
            1 | 2 => (Form::Command, vec![self.append(rng)]),
            _ => (atomic_form(rng), (0..rng.random_range(2..=5)).map(|_| self.operation(rng)).collect()),
        };
        Request::new(self.tag, form, operations, rng)
    }

    fn operation(&self, rng: &mut StdRng) -> Operation {
        match rng.random_range(0..24) {
            0 | 1 => Operation::Enqueue(self.element()),
            2 => Operation::Dequeue,
            3 => Operation::Move,
            4..10 => Operation::Read(self.list(rng)),
            _ => self.append(rng),
        }
    }

    fn first(&self) -> ListId {
        self.elements.get() / ELEMENTS_PER_LIST
    }

    fn list(&self, rng: &mut StdRng) -> ListId {
        self.first() + rng.random_range(0..WINDOW)
    }

    fn element(&self) -> Element {
        self.elements.replace(self.elements.get() + 1)
    }
}

fn atomic_form(rng: &mut StdRng) -> Form {
    if rng.random_ratio(1, 3) { Form::Script } else { Form::Multi }
}
