//! Messages of the reaper.

use actix::prelude::*;

use crate::wire::report::ReapReport;

/// Requests the reaper's status, including what blocks it.
#[derive(Message, Clone, Copy)]
#[rtype(result = "ReapReport")]
pub struct ReportReaping;
