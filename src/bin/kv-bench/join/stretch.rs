//! Per-second measurements of a load, with the CPU time stolen by the hypervisor.
//!
//! CPU steal delays everything on a virtual machine, so two periods are comparable only if it is similar in both.

use std::num::NonZero;
use std::pin::pin;
use std::thread::available_parallelism;
use std::time::{Duration, Instant};

use crate::load::{Load, Window};
use crate::machine::stolen_time;
use crate::measure::Measured;

const SECOND: Duration = Duration::from_secs(1);

struct Second {
    window: Window,
    /// Less than a second at the end of a period.
    length: Duration,
    /// Summed over all CPUs.
    stolen: Duration,
}

/// The measurements of one or more periods of the same kind.
#[derive(Default)]
pub struct Stretch(Vec<Second>);

impl Stretch {
    /// Records the load until `what` completes.
    pub async fn observe<T>(&mut self, load: &Load, what: impl Future<Output = T>) -> T {
        let mut what = pin!(what);
        load.take();
        loop {
            let (began, before) = (Instant::now(), stolen_time().unwrap_or_default());
            let ended = tokio::time::timeout(SECOND, &mut what).await;
            let stolen = stolen_time().unwrap_or_default().saturating_sub(before);
            self.0.push(Second { window: load.take(), length: began.elapsed(), stolen });
            if let Ok(result) = ended {
                return result;
            }
        }
    }

    pub fn measured(&self) -> Measured {
        Window::joined(self.0.iter().map(|second| &second.window)).measured()
    }

    pub fn stolen_percent(&self) -> f64 {
        let processors = available_parallelism().map_or(1, NonZero::get) as f64;
        let length: Duration = self.0.iter().map(|second| second.length).sum();
        let stolen: Duration = self.0.iter().map(|second| second.stolen).sum();
        100.0 * stolen.as_secs_f64() / length.as_secs_f64().max(f64::EPSILON) / processors
    }

    /// Logs each second at debug level.
    pub fn log(&self, what: &str) {
        for (number, Second { window, stolen, .. }) in self.0.iter().enumerate() {
            let Measured { p50_us, p99_us, max_us, .. } = window.measured();
            log::debug!("{what}, second {number}: p50 {p50_us} p99 {p99_us} max {max_us} µs, {stolen:?} CPU steal");
        }
    }
}
