//! Messages of the mover.

use actix::prelude::*;
use kv_wire::report::TransfersReport;

/// The ring or node liveness may have changed.
#[derive(Message, Clone, Copy)]
#[rtype(result = "()")]
pub struct LookAgain;

#[derive(Message, Clone, Copy)]
#[rtype(result = "TransfersReport")]
pub struct ReportTransfers;
