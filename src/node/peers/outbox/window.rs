//! Flow control for chunks.
//!
//! A small message waits for all bytes that were written before it, and socket buffers and routers hold many megabytes.
//! The window therefore limits the unacknowledged bytes to what the link delivers in an acceptable round trip: one and
//! a half times that of the idle link, plus [`QUEUEING`].

use std::collections::VecDeque;
use std::time::Duration;

use kv_wire::chunk::CHUNK_BYTES;

use crate::runtime::env::Moment;

const QUEUEING: Duration = Duration::from_millis(50);
const INITIAL_BYTES: usize = 256 << 10;
/// Enough for 600 Mbit/s at a round trip of 400 ms.
const BYTES_MAX: usize = 32 << 20;
/// How long the idle round trip is trusted before a longer one may replace it. A longer one may come from a new route,
/// but also from the queue of another connection.
const IDLE_ROUND_TRIP_LASTS: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Window {
    limit: usize,
    in_flight: usize,
    unacknowledged: VecDeque<SentChunk>,
    /// The round trip without queueing, and when it was measured.
    idle_round_trip: Option<(Duration, Moment)>,
}

#[derive(Debug)]
struct SentChunk {
    at: Moment,
    bytes: usize,
    /// The bytes in flight, including this chunk. The link delivers them within the chunk's round trip.
    in_flight: usize,
}

impl Window {
    pub fn new() -> Window {
        Window { limit: INITIAL_BYTES, in_flight: 0, unacknowledged: VecDeque::new(), idle_round_trip: None }
    }

    pub fn is_open(&self) -> bool {
        self.in_flight == 0 || self.in_flight + CHUNK_BYTES <= self.limit
    }

    pub fn on_sent(&mut self, bytes: usize, now: Moment) {
        self.in_flight += bytes;
        self.unacknowledged.push_back(SentChunk { at: now, bytes, in_flight: self.in_flight });
    }

    pub fn on_acknowledged(&mut self, chunks: usize, now: Moment) {
        for chunk in self.unacknowledged.drain(..chunks.min(self.unacknowledged.len())) {
            self.in_flight -= chunk.bytes;
            let (round_trip, was_alone) = (now - chunk.at, chunk.in_flight == chunk.bytes);
            let (idle, measured) = self.idle_round_trip.get_or_insert((round_trip, now));
            if round_trip <= *idle || was_alone && now - *measured > IDLE_ROUND_TRIP_LASTS {
                (*idle, *measured) = (round_trip, now);
            }
            let acceptable = *idle * 3 / 2 + QUEUEING;
            let fitting = (chunk.in_flight as f64 * acceptable.div_duration_f64(round_trip).min(2.0)) as usize;
            self.limit = match round_trip <= acceptable {
                true => self.limit.max(fitting).max(chunk.in_flight + CHUNK_BYTES).min(BYTES_MAX),
                false => self.limit.min(fitting),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::env::now;

    /// Saturates a link for 20 s. Returns the share of its bandwidth in use and the longest queueing, in the last 5 s.
    fn saturate(window: &mut Window, clock: &mut Moment, bits_per_s: f64, round_trip_ms: u64) -> (f64, Duration) {
        let per_chunk = Duration::from_secs_f64(8.0 * CHUNK_BYTES as f64 / bits_per_s);
        let (measured, end) = (*clock + Duration::from_secs(15), *clock + Duration::from_secs(20));
        let (mut free, mut acknowledgements) = (*clock, VecDeque::new());
        let (mut busy, mut queueing) = (Duration::ZERO, Duration::ZERO);
        loop {
            while *clock < end && window.is_open() {
                window.on_sent(CHUNK_BYTES, *clock);
                free = free.max(*clock) + per_chunk;
                acknowledgements.push_back(free + Duration::from_millis(round_trip_ms));
                if *clock >= measured {
                    (busy, queueing) = (busy + per_chunk, queueing.max(free - *clock));
                }
            }
            let Some(next) = acknowledgements.pop_front() else { return (busy.as_secs_f64() / 5.0, queueing) };
            *clock = next;
            window.on_acknowledged(1, *clock);
        }
    }

    #[test]
    fn the_window_fills_the_link_with_a_short_queue() {
        for (bits_per_s, round_trip_ms) in [(1e9, 0), (1e8, 1), (1e7, 20), (1e8, 400), (1e7, 400)] {
            let (share, queueing) = saturate(&mut Window::new(), &mut now(), bits_per_s, round_trip_ms);
            let is_short = queueing < Duration::from_millis(round_trip_ms / 2 + 150);
            assert!(share > 0.9 && is_short, "{bits_per_s} bit/s, {round_trip_ms} ms: {share}, {queueing:?}");
        }
    }

    #[test]
    fn the_window_follows_a_change_of_route() {
        let (mut window, mut clock) = (Window::new(), now());
        for round_trip_ms in [0, 80, 400, 0] {
            let (share, queueing) = saturate(&mut window, &mut clock, 1e8, round_trip_ms);
            let is_short = queueing < Duration::from_millis(round_trip_ms / 2 + 150);
            assert!(share > 0.9 && is_short, "{round_trip_ms} ms: {share}, {queueing:?}");
        }
    }
}
