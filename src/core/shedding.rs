//! The load shedding controller: what fraction of requests to refuse so that the rest are answered in time.
//!
//! An overloaded node that accepts everything answers everything too late. It must refuse some requests on arrival,
//! when that is cheap. The number of requests in flight is a poor signal, because it depends on the workload and the
//! machine, so the controller uses queueing delay.
//!
//! The algorithm is PIE (RFC 8033). The refused fraction rises while the delay is above its target and while the delay
//! grows, so a burst that drains cancels itself out. Refusals are spread evenly over arrivals, not drawn at random.

use std::time::Duration;

pub const MEASURE_EVERY: Duration = Duration::from_millis(15);
/// PIE's alpha (RFC 8033, section 4.2): the fraction's increase per measurement and second of delay above the target.
const ALPHA: f64 = 0.125;
/// PIE's beta: its increase per second by which the delay has grown since the last measurement.
const BETA: f64 = 1.25;
/// The factor by which the fraction decays while the delay is well below the target.
const IDLE_DECAY: f64 = 0.95;
/// A fraction below this counts as zero.
const IDLE: f64 = 0.001;

#[derive(Clone, PartialEq, Debug)]
pub struct Shedding {
    target: Duration,
    /// The fraction of arrivals to refuse, from 0 to 1.
    refused: f64,
    delay: Duration,
    /// Grows by `refused` with each arrival. A request is refused when it reaches 1.
    due: f64,
}

impl Shedding {
    /// Refuses nothing while the queueing delay stays below `target`.
    pub fn new(target: Duration) -> Shedding {
        Shedding { target, refused: 0.0, delay: Duration::ZERO, due: 0.0 }
    }

    /// Records the queueing delay. Call it from a timer of [`MEASURE_EVERY`], which itself fires late by `delay`.
    pub fn on_delay(&mut self, delay: Duration) {
        let before = std::mem::replace(&mut self.delay, delay);
        // A lasting delay also accounts for the measurements that it displaced. Otherwise the controller would react
        // most slowly when the overload is worst.
        let missed = delay.as_secs_f64() / MEASURE_EVERY.as_secs_f64();
        let lasting = delay.min(before).saturating_sub(self.target).as_secs_f64();
        let excess = delay.as_secs_f64() - self.target.as_secs_f64() + lasting * missed;
        // Limit the credit for a delay that has vanished: the offered load may be unchanged.
        let growth = (delay.as_secs_f64() - before.as_secs_f64()).max(-self.target.as_secs_f64());
        self.refused = (self.refused + ALPHA * excess + BETA * growth).clamp(0.0, 1.0);
        if delay.max(before) < self.target / 2 {
            self.refused *= IDLE_DECAY;
        }
    }

    /// Whether to refuse the next arrival.
    pub fn refuses(&mut self) -> bool {
        self.due += self.refused;
        let is_due = self.due >= 1.0;
        self.due -= if is_due { 1.0 } else { 0.0 };
        is_due
    }

    /// Whether almost nothing is refused, so that measuring may stop.
    pub fn is_idle(&self) -> bool {
        self.refused < IDLE
    }

    pub fn refused(&self) -> f64 {
        self.refused
    }

    /// The last measured delay.
    pub fn delay(&self) -> Duration {
        self.delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A queue in front of a server that handles [`PER_MS`] requests per millisecond.
    struct Server {
        shedding: Shedding,
        waiting: f64,
    }

    const PER_MS: f64 = 10.0;
    const TARGET: Duration = Duration::from_millis(20);

    impl Server {
        fn idle() -> Server {
            Server { shedding: Shedding::new(TARGET), waiting: 0.0 }
        }

        /// Offers a multiple of the capacity. Returns the utilization and the longest delay.
        fn run(&mut self, offered: f64, time: Duration) -> (f64, Duration) {
            let (mut done, mut longest, mut delay) = (0.0, Duration::ZERO, Duration::ZERO);
            let (time_ms, mut now_ms) = (time.as_secs_f64() * 1_000.0, 0.0);
            while now_ms < time_ms {
                let step_ms = (MEASURE_EVERY + delay).as_secs_f64() * 1_000.0;
                now_ms += step_ms;
                let arrived = (offered * PER_MS * step_ms) as u32;
                self.waiting += (0..arrived).filter(|_| !self.shedding.refuses()).count() as f64;
                let served = self.waiting.min(PER_MS * step_ms);
                self.waiting -= served;
                done += served;
                delay = Duration::from_secs_f64(self.waiting / PER_MS / 1_000.0);
                longest = longest.max(delay);
                self.shedding.on_delay(delay);
            }
            (done / (PER_MS * now_ms), longest)
        }
    }

    #[test]
    fn nothing_is_refused_below_capacity() {
        let mut server = Server::idle();
        server.run(0.9, Duration::from_secs(10));
        assert_eq!(server.shedding.refused(), 0.0);
    }

    #[test]
    fn overload_keeps_utilization_high_and_delay_low() {
        for offered in [1.2, 2.0, 10.0] {
            let mut server = Server::idle();
            let (_, longest) = server.run(offered, Duration::from_secs(3));
            assert!(longest < Duration::from_millis(1300), "{offered}: {longest:?} at first");
            let (used, longest) = server.run(offered, Duration::from_secs(10));
            assert!(used > 0.95 && longest < 3 * TARGET, "{offered}: used {used}, waited {longest:?}");
        }
    }

    #[test]
    fn shedding_ends_soon_after_the_overload() {
        let mut server = Server::idle();
        server.run(2.0, Duration::from_secs(10));
        server.run(0.5, Duration::from_secs(2));
        assert!(server.shedding.refused() < 0.01, "{:?}", server.shedding);
    }

    #[test]
    fn a_single_long_delay_has_a_brief_effect() {
        let mut shedding = Shedding::new(TARGET);
        shedding.on_delay(Duration::from_millis(100));
        assert!(shedding.refused() < 0.2, "{shedding:?}");
        let half_a_second = Duration::from_millis(500).div_duration_f64(MEASURE_EVERY) as u32;
        (0..half_a_second).for_each(|_| shedding.on_delay(Duration::ZERO));
        assert!(shedding.is_idle(), "{shedding:?}");
    }
}
