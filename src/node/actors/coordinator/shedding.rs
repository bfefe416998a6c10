//! Load shedding: refuses some requests on arrival when the event loop is overloaded.
//!
//! A probe timer measures the queueing delay: it fires late by as long as the arbiter's other work takes. That excludes
//! the time spent waiting for replicas, so a slow peer causes no shedding. [`kv_core::shedding`] turns the delay
//! into a fraction to refuse.
//!
//! Nothing is refused while few calls are in flight. The delay then comes from other work on the machine, which
//! shedding would not reduce, and a client that sends one batch expects all of it to succeed. The threshold grows with
//! the caller's timeout, so a caller with little time is refused early enough to try another node.

use std::sync::Arc;
use std::time::Duration;

use kv_config::NodeLimits;
use kv_core::request::Failure;
use kv_core::shedding::{MEASURE_EVERY, Shedding};

use crate::clients::admission::Admission;
use crate::runtime::env::{Moment, now};

/// The threshold in calls in flight on the node, per second until the caller's deadline. With the default timeout of
/// five seconds this allows two connections their full windows.
const THRESHOLD_PER_S: f64 = 400.0;
/// The lowest threshold. Below it the delay is not measured.
const THRESHOLD_MIN: u32 = 100;
/// The suggested retry delay is proportional to the refused fraction, within these bounds.
const RETRY_AFTER_MS_MAX: f64 = 1_000.0;
const RETRY_AFTER_MS_MIN: f64 = 50.0;

pub struct LoadShedder {
    controller: Shedding,
    admission: Arc<Admission>,
    /// When the probe timer should fire, if it is set.
    probe_due: Option<Moment>,
}

impl LoadShedder {
    pub fn new(limits: &NodeLimits, admission: Arc<Admission>) -> LoadShedder {
        let controller = Shedding::new(Duration::from_millis(limits.turn_delay_ms_max));
        LoadShedder { controller, admission, probe_due: None }
    }

    pub fn is_shedding(&self) -> bool {
        !self.controller.is_idle()
    }

    /// Refuses a new call if it is among the fraction to shed, or would miss its deadline in the queue.
    pub fn check(&mut self, deadline: Moment) -> Result<(), Failure> {
        let left = deadline.saturating_duration_since(now());
        let threshold = THRESHOLD_MIN.max((THRESHOLD_PER_S * left.as_secs_f64()) as u32);
        if self.admission.taken() <= threshold || !(left <= self.controller.delay() || self.controller.refuses()) {
            return Ok(());
        }
        let retry_after_ms = (self.controller.refused() * RETRY_AFTER_MS_MAX).max(RETRY_AFTER_MS_MIN) as u32;
        Err(Failure::Overloaded { limit: "limits.turn_delay_ms_max".into(), retry_after_ms })
    }

    /// If a measurement is needed, returns the pause after which the caller must call [`Self::on_probe`].
    pub fn schedule_probe(&mut self) -> Option<Duration> {
        if self.probe_due.is_some() || self.admission.taken() <= THRESHOLD_MIN && !self.is_shedding() {
            return None;
        }
        self.probe_due = Some(now() + MEASURE_EVERY);
        Some(MEASURE_EVERY)
    }

    pub fn on_probe(&mut self) {
        if let Some(due) = self.probe_due.take() {
            self.controller.on_delay(now().saturating_duration_since(due));
        }
    }
}
