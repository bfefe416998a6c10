//! Tests of anti-entropy exchanges between in-memory stores, and of the schedule.

mod converging;
mod scheduling;
