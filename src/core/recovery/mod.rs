//! Recovery from lost and damaged stores.

mod step;

pub use self::step::{Problem, Step};
