//! Pacing of background work, so that it adds little latency to requests.
//!
//! Partition transfer, anti-entropy, hinted handoff and reaping run in steps of about a millisecond, each preceded by a
//! pause. A pause that ends on time shows that the event loop and the CPU are free, so the step runs. A pause that ends
//! late shows competing work, so the pause is repeated. No step is deferred for longer than [`PUT_OFF_MAX`], which
//! guarantees background work about a twentieth of the time under any load.
//!
//! An idle store ([`IDLE`]) runs steps without pauses for up to [`UNPAUSED_MAX`]. An anti-entropy session is a chain of
//! short requests, and would otherwise spend most of its time pausing.

use std::time::Duration;

/// The pause before a step, equal to the timer resolution.
pub const PAUSE: Duration = Duration::from_millis(1);
/// The total step time after which another pause is due.
pub const STEP: Duration = Duration::from_millis(1);
/// A store is idle after this long without a client request.
pub const IDLE: Duration = Duration::from_millis(50);
/// How long an idle store may run steps after one on-time pause, unless a request arrives.
pub const UNPAUSED_MAX: Duration = Duration::from_millis(5);
/// How late a millisecond timer can fire on an idle machine.
const IN_TIME: Duration = Duration::from_micros(1_500);
/// The longest that a step is deferred.
pub const PUT_OFF_MAX: Duration = Duration::from_millis(20);

/// The decision after a pause.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shown {
    /// No competing work: run the step.
    Quiet,
    /// There is competing work, but the step has been deferred long enough.
    Overdue,
    /// There is competing work: pause again for this long.
    Busy(Duration),
}

/// Decides whether to run a step that has been deferred for `put_off`, given how `late` the last pause ended.
pub fn judge(late: Duration, put_off: Duration) -> Shown {
    match late <= IN_TIME {
        true => Shown::Quiet,
        false if put_off >= PUT_OFF_MAX => Shown::Overdue,
        false => Shown::Busy(late.min(PUT_OFF_MAX - put_off).max(PAUSE)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_waits_for_a_quiet_moment_but_not_for_ever() {
        let ms = Duration::from_millis;
        assert_eq!(judge(Duration::ZERO, ms(1)), Shown::Quiet);
        assert_eq!(judge(ms(5), ms(6)), Shown::Busy(ms(5)));
        assert_eq!(judge(ms(50), ms(15)), Shown::Busy(ms(5)));
        assert_eq!(judge(ms(50), Duration::from_micros(19_900)), Shown::Busy(PAUSE));
        assert_eq!(judge(ms(50), ms(20)), Shown::Overdue);
    }
}
