//! The `log` crate's macros, with default targets that follow the paths of the crate `kv`.
//!
//! Log targets are a released interface: `RUST_LOG=kv::node=debug` must not depend on which crate holds the module. The
//! workspace therefore imports this crate under the name `log`, and a message from `kv_node::actors::replica` gets the
//! target `kv::node::replica`.

pub use log::log as with_target;
pub use log::{Level, LevelFilter, Metadata, Record, logger, max_level};

/// The targets of crates and of folders. The first match applies. The programs log under their own names.
const TARGETS: &[(&str, &str)] = &[
    ("kv_client", "kv::client"),
    ("kv_config", "kv::config"),
    ("kv_coordination", "kv::coordination"),
    ("kv_core", "kv::core"),
    ("kv_daemon", "kv::api"),
    ("kv_http", "kv::api::http"),
    ("kv_listener", "kv::api::frontend"),
    ("kv_lua", "kv::api::resp::lua"),
    ("kv_native", "kv::api"),
    ("kv_node::actors", "kv::node"),
    ("kv_node::admin", "kv::node"),
    ("kv_node::backup", "kv::node"),
    ("kv_node::clients", "kv::node"),
    ("kv_node::cluster", "kv::node"),
    ("kv_node::peers", "kv::node"),
    ("kv_node::recovery", "kv::node"),
    ("kv_node::repair", "kv::node"),
    ("kv_node::runtime", "kv::node"),
    ("kv_node::store", "kv::node"),
    ("kv_node", "kv::node"),
    ("kv_redis", "kv::api::resp"),
    ("kv_storage", "kv::storage"),
    ("kv_termination", "kv::api"),
    ("kv_testing", "kv::testing"),
    ("kv_transactions", "kv::transactions"),
    ("kv_wire", "kv::wire"),
];

/// A log target that is computed at compile time.
pub struct Target {
    bytes: [u8; 96],
    length: usize,
}

impl Target {
    pub const fn of(module_path: &str) -> Target {
        let (path, empty) = (module_path.as_bytes(), Target { bytes: [0; 96], length: 0 });
        let mut index = 0;
        while index < TARGETS.len() {
            let (name, root) = TARGETS[index];
            if let Some(modules) = strip_module(path, name.as_bytes()) {
                return empty.append(root.as_bytes()).append(modules);
            }
            index += 1;
        }
        empty.append(path)
    }

    const fn append(mut self, part: &[u8]) -> Target {
        self.bytes.split_at_mut(self.length).1.split_at_mut(part.len()).0.copy_from_slice(part);
        self.length += part.len();
        self
    }

    pub const fn as_str(&self) -> &str {
        match str::from_utf8(self.bytes.split_at(self.length).0) {
            Ok(target) => target,
            Err(_) => panic!("a module path is split only before a colon"),
        }
    }
}

/// The rest of `path`, if its first segments are `name`.
const fn strip_module<'a>(mut path: &'a [u8], mut name: &[u8]) -> Option<&'a [u8]> {
    loop {
        match (path, name) {
            ([] | [b':', ..], []) => return Some(path),
            ([one, path_rest @ ..], [other, name_rest @ ..]) if *one == *other => (path, name) = (path_rest, name_rest),
            _ => return None,
        }
    }
}

#[macro_export]
macro_rules! log {
    (target: $target:expr, $($rest:tt)+) => { $crate::with_target!(target: $target, $($rest)+) };
    ($($rest:tt)+) => {{
        const DEFAULT_TARGET: &$crate::Target = &$crate::Target::of(module_path!());
        const DEFAULT_TARGET_TEXT: &str = DEFAULT_TARGET.as_str();
        $crate::with_target!(target: DEFAULT_TARGET_TEXT, $($rest)+)
    }};
}

#[macro_export]
macro_rules! error {
    (target: $target:expr, $($rest:tt)+) => { $crate::log!(target: $target, $crate::Level::Error, $($rest)+) };
    ($($rest:tt)+) => { $crate::log!($crate::Level::Error, $($rest)+) };
}

#[macro_export]
macro_rules! warn {
    (target: $target:expr, $($rest:tt)+) => { $crate::log!(target: $target, $crate::Level::Warn, $($rest)+) };
    ($($rest:tt)+) => { $crate::log!($crate::Level::Warn, $($rest)+) };
}

#[macro_export]
macro_rules! info {
    (target: $target:expr, $($rest:tt)+) => { $crate::log!(target: $target, $crate::Level::Info, $($rest)+) };
    ($($rest:tt)+) => { $crate::log!($crate::Level::Info, $($rest)+) };
}

#[macro_export]
macro_rules! debug {
    (target: $target:expr, $($rest:tt)+) => { $crate::log!(target: $target, $crate::Level::Debug, $($rest)+) };
    ($($rest:tt)+) => { $crate::log!($crate::Level::Debug, $($rest)+) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_logs_under_its_path_in_the_facade() {
        for (module, target) in [
            ("kv_node", "kv::node"),
            ("kv_node::actors::replica::turn", "kv::node::replica::turn"),
            ("kv_node::peers::stores", "kv::node::stores"),
            ("kv_node::groups", "kv::node::groups"),
            ("kv_redis::listener", "kv::api::resp::listener"),
            ("kv_termination::signals", "kv::api::signals"),
            ("kv_client::link", "kv::client::link"),
            ("kv_cli::backup", "kv_cli::backup"),
            ("kv_nodes::link", "kv_nodes::link"),
            ("kv_server", "kv_server"),
        ] {
            assert_eq!(Target::of(module).as_str(), target);
        }
    }
}
