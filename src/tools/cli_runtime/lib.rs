//! What a command needs to run in a terminal: errors and exit codes, argument types, progress and interruption.

pub mod duration;
mod exit;
mod in_flight;
pub mod interrupt;
pub mod key_names;
mod name;
pub mod page_file;
mod progress;
mod runtime;
pub mod text;

pub use exit::{CliError, Exit, is_transient};
pub use in_flight::{InFlight, MAX_IN_FLIGHT};
pub use interrupt::Interrupt;
pub use name::Name;
pub use progress::{Progress, progress_style};
pub use runtime::{CliFuture, block_on, now_ms, run_blocking};
pub use text::{count, note, quoted};
