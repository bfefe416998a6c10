//! The meanings that later releases encode in released messages, which cannot gain variants. None of these encodings
//! may change.

mod counters;
