//! Per-second measurements of a load, with the CPU time stolen by the hypervisor.
//!
//! CPU steal delays everything on a virtual machine, so two periods are comparable only if it is similar in both.

use std::num::NonZero;
use std::pin::pin;
use std::thread::available_parallelism;
use std::time::Duration;

use crate::load::library::Arrivals;
use crate::load::open::Window;
use crate::machine::stolen_time;
use crate::measure::{Measured, Samples};

const SECOND: Duration = Duration::from_secs(1);

/// The measurements of one or more periods of the same kind.
#[derive(Default)]
pub struct Stretch {
    seconds: Vec<Window>,
    /// For each second, summed over all CPUs.
    stolen: Vec<Duration>,
}

impl Stretch {
    /// Records the load until `what` completes.
    pub async fn observe<T>(&mut self, load: &mut Arrivals, what: impl Future<Output = T>) -> T {
        let mut what = pin!(what);
        load.take();
        loop {
            let before = stolen_time().unwrap_or_default();
            let ended = tokio::time::timeout(SECOND, &mut what).await;
            self.stolen.push(stolen_time().unwrap_or_default().saturating_sub(before));
            self.seconds.push(load.take());
            if let Ok(result) = ended {
                return result;
            }
        }
    }

    pub fn measured(&self) -> Measured {
        Samples::joined(&self.seconds).measured()
    }

    pub fn stolen_percent(&self) -> f64 {
        let processors = available_parallelism().map_or(1, NonZero::get) as f64;
        let length: Duration = self.seconds.iter().map(|second| second.borrow().length).sum();
        let stolen: Duration = self.stolen.iter().sum();
        100.0 * stolen.as_secs_f64() / length.as_secs_f64().max(f64::EPSILON) / processors
    }

    /// Logs each second at debug level.
    pub fn log(&self, what: &str) {
        for (number, (window, stolen)) in self.seconds.iter().zip(&self.stolen).enumerate() {
            let Measured { p50_us, p99_us, max_us, .. } = window.borrow().measured();
            log::debug!("{what}, second {number}: p50 {p50_us} p99 {p99_us} max {max_us} µs, {stolen:?} CPU steal");
        }
    }
}
