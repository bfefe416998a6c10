//! The panic hook of the programs. The library installs none.
//!
//! Release builds unwind, so that a panic can be [contained](kv_core::containment). The runtime would swallow any other
//! panic, and the process would continue without that task or actor.

use kv_core::containment::{self, Scope};

/// Makes the process abort on every panic that is not contained.
pub fn install_hook() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| match containment::scope() {
        Scope::Outside => {
            print(panic);
            std::process::abort();
        }
        // The panic's message may quote a key or a value.
        Scope::Evaluation(activity) => {
            let place = panic.location().map_or("an unknown place".into(), ToString::to_string);
            log::error!(
                target: "kv::containment",
                "contained an internal error in {activity}, at {place}; please report this line as a bug in KV {}",
                env!("CARGO_PKG_VERSION")
            );
        }
        Scope::Expected => {}
    }));
}
