//! One client connection, served by one task.
//!
//! After the `handshake`, the `driver` parses commands from the `socket` and hands them to the `pipeline`. There they
//! wait in per-key `queues` and run as a `batch`. `replies` puts the results back in command order. The `recorder`
//! counts and times the commands. The `background` keeps all this moving while the driver waits, and stops
//! the reads after the client's `departure`. A `run` of simple commands for a transactional bucket skips the pipeline.
//!
//! When the node stops, the connection answers the commands that it has read and then closes.

mod background;
mod batch;
mod confirmations;
mod departure;
mod driver;
mod handshake;
mod loading;
mod pipeline;
mod queues;
mod recorder;
mod replies;
mod run;
mod socket;
mod transfer;

pub use driver::Connection;
pub use handshake::{until_logged_in, until_served};
pub use loading::LoadingSession;
pub use socket::Input;
