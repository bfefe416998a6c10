//! Packs a node's wall clock into its heartbeat reply, so that the sender can measure clock skew and round-trip time.
//!
//! A ping is a millisecond reading of the sender's own clock. A reply that is only a sign of life carries no time.

/// Set in a reply that carries the time.
const HAS_TIME: u64 = 1 << 63;
/// The low bits hold the time; the bits between them and the flag hold the low bits of the ping.
const TIME_BITS: u32 = 48;
const TIME: u64 = (1 << TIME_BITS) - 1;
const PING: u64 = (HAS_TIME >> TIME_BITS) - 1;

/// The contents of a heartbeat reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Told {
    /// The replying node's clock, in milliseconds since 1970.
    pub wall_ms: u64,
    pub round_trip_ms: u64,
}

/// Encodes the reply to `ping`.
pub fn answer(ping: u64, wall_ms: u64) -> u64 {
    HAS_TIME | (ping & PING) << TIME_BITS | wall_ms & TIME
}

/// Decodes a reply received at `now` on the ping clock. `None` if it carries no time.
pub fn told(answer: u64, now: u64) -> Option<Told> {
    let ping = answer >> TIME_BITS & PING;
    (answer & HAS_TIME != 0).then_some(Told { wall_ms: answer & TIME, round_trip_ms: now.wrapping_sub(ping) & PING })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_carries_time_and_round_trip() {
        for ping in [0, 7, 40_000, u64::MAX >> 1] {
            let told = told(answer(ping, 1_800_000_000_123), ping + 250);
            assert_eq!(told, Some(Told { wall_ms: 1_800_000_000_123, round_trip_ms: 250 }));
        }
    }

    #[test]
    fn a_sign_of_life_carries_no_time() {
        assert_eq!(told(0, 300), None);
    }
}
