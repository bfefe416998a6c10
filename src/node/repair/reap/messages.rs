//! Messages of the reaper.

use actix::prelude::*;
use kv_wire::report::ReapReport;

/// Requests the reaper's status, including what blocks it.
#[derive(Message, Clone, Copy)]
#[rtype(result = "ReapReport")]
pub struct ReportReaping;
