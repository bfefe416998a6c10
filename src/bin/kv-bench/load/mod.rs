mod library;

pub use library::{Load, Pace, Shape, Window};
