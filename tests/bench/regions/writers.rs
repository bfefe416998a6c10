//! Clients in all zones that write one set and one counter. Each has its own members, so the result is known.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use super::connect;
use crate::driver::RespConnection;
use crate::load::closed::{self, Caller};
use crate::load::{PendingReply, Reply};
use crate::measure::{Load, Measured};
use crate::nodes::{Nodes, ZONES};
use crate::{BenchError, require};

/// Members or keys per command, while filling and verifying.
const BATCH: usize = 500;

pub struct Writers {
    writers: Vec<Writer>,
    /// The end of the keys' names.
    members: u32,
    /// Between the commands of one client.
    pause: Duration,
}

struct Writer {
    id: usize,
    connection: RespConnection,
    rng: SmallRng,
    present: Vec<String>,
    /// Numbers the members that it adds.
    added: u64,
    increments: u64,
    strings: usize,
    commands: u64,
}

impl Writers {
    pub async fn fill(nodes: &Nodes, members: u32, rate: u32) -> Result<Writers, BenchError> {
        let (mut writers, count) = (vec![], nodes.addresses().len());
        for (id, mut connection) in connect(nodes).await?.into_iter().enumerate() {
            let present = Vec::from_iter((id..members as usize).step_by(count).map(|number| format!("m{number:09}")));
            for batch in present.chunks(BATCH) {
                connection.query(&format!("SADD members{members} {}", batch.join(" "))).await?;
            }
            let rng = SmallRng::seed_from_u64(id as u64);
            writers.push(Writer { id, connection, rng, present, added: 0, increments: 0, strings: 0, commands: 0 });
        }
        Ok(Writers { writers, members, pause: Duration::from_secs(count as u64) / rate })
    }

    /// A mixed load also reads, and creates strings.
    pub async fn run(&mut self, duration: Duration, is_mixed: bool) -> Result<Measured, BenchError> {
        // The callers stop by themselves, so that a command also counts if it completes after the end.
        let load = Load::untimed(self.writers.len(), 1);
        let end = Instant::now() + duration;
        let mut callers = vec![];
        for writer in &mut self.writers {
            let mut ticks = interval(self.pause);
            ticks.reset_after(self.pause.mul_f64(writer.rng.random()));
            ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
            callers.push(PacedWriter { writer, ticks, end, members: self.members, is_mixed });
        }
        closed::run(&mut callers, &load).await.require_success("commands")
    }

    /// Compares what each zone has with what was written.
    pub async fn verify(&self, nodes: &Nodes) -> Result<(), BenchError> {
        let Writers { writers, members, .. } = self;
        let expected = BTreeSet::from_iter(writers.iter().flat_map(|writer| &writer.present));
        let sum = writers.iter().map(|writer| writer.increments).sum::<u64>();
        let strings = Vec::from_iter(writers.iter().flat_map(|w| (0..w.strings).map(|number| w.string(number))));
        for (zone, mut connection) in ZONES.into_iter().zip(connect(nodes).await?) {
            let found = connection.query(&format!("SMEMBERS members{members}")).await?;
            require(BTreeSet::from_iter(&found) == expected, || format!("the set is wrong in zone {zone}"))?;
            let found = connection.query(&format!("GET sum{members}")).await?;
            require(found == [sum.to_string()], || format!("zone {zone} counts {found:?}, not {sum}"))?;
            for batch in strings.chunks(BATCH) {
                let found = connection.query(&format!("EXISTS {}", batch.join(" "))).await?;
                require(found == [batch.len().to_string()], || format!("zone {zone} lacks strings"))?;
            }
        }
        Ok(())
    }
}

impl Writer {
    fn string(&self, number: usize) -> String {
        format!("new{}-{number}", self.id)
    }

    async fn step(&mut self, members: u32, is_mixed: bool) -> Result<(), BenchError> {
        let (command, expected) = match self.commands % if is_mixed { 6 } else { 3 } {
            0 => {
                self.increments += 1;
                (format!("INCR sum{members}"), None)
            }
            1 => {
                let member = format!("{}-{:08}", self.id, self.added);
                self.added += 1;
                self.present.push(member.clone());
                (format!("SADD members{members} {member}"), Some("1"))
            }
            2 => {
                let member = self.present.swap_remove(self.rng.random_range(0..self.present.len()));
                (format!("SREM members{members} {member}"), Some("1"))
            }
            3 => (format!("SISMEMBER members{members} {}", self.present[self.present.len() - 1]), Some("1")),
            _ => {
                self.strings += 1;
                (format!("SET {} {:0100}", self.string(self.strings - 1), self.commands), Some("OK"))
            }
        };
        self.commands += 1;
        let reply = self.connection.query(&command).await?;
        require(expected.is_none_or(|expected| reply == [expected]), || format!("{command} replies {reply:?}"))
    }
}

struct PacedWriter<'a> {
    writer: &'a mut Writer,
    ticks: Interval,
    end: Instant,
    members: u32,
    is_mixed: bool,
}

impl Caller for PacedWriter<'_> {
    fn queue(&mut self, _: u64) -> bool {
        Instant::now() < self.end
    }

    fn exchange<'a>(&'a mut self, replies: &'a mut Vec<(u64, Reply)>) -> PendingReply<'a> {
        Box::pin(async move {
            self.writer.step(self.members, self.is_mixed).await.map_err(|error| error.to_string())?;
            replies.push((0, Ok(())));
            Ok(())
        })
    }

    fn pace(&mut self) -> Option<&mut Interval> {
        Some(&mut self.ticks)
    }
}
