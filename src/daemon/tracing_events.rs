//! Passes the events of libraries that use `tracing` to the log, and disables their spans.
//!
//! Without a subscriber, `tracing` logs by itself, but then builds every span to find that its level is off. openraft
//! enters dozens for each write.

use std::fmt::{Debug, Write};

use log::{Level, LevelFilter, Record};
use tracing::field::Field;
use tracing::span::{self, Attributes, Id};
use tracing::{Event, Metadata, Subscriber};

struct EventLogger;

/// Call it once the logger is set. It leaves the spans on if any target logs at a debugging level.
pub fn forward_to_log() {
    if log::max_level() <= LevelFilter::Info {
        tracing::subscriber::set_global_default(EventLogger).expect("logging starts once");
    }
}

fn convert<'a>(metadata: &Metadata<'a>) -> log::Metadata<'a> {
    let level = metadata.level().as_str().parse().unwrap_or(Level::Trace);
    log::Metadata::builder().level(level).target(metadata.target()).build()
}

impl Subscriber for EventLogger {
    fn enabled(&self, metadata: &Metadata) -> bool {
        metadata.is_event() && log::logger().enabled(&convert(metadata))
    }

    fn max_level_hint(&self) -> Option<tracing::level_filters::LevelFilter> {
        Some(tracing::Level::INFO.into())
    }

    fn event(&self, event: &Event) {
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            _ = match field.name() {
                "message" => write!(text, "{value:?} "),
                name => write!(text, "{name}={value:?} "),
            };
        });
        let metadata = convert(event.metadata());
        log::logger().log(&Record::builder().metadata(metadata).args(format_args!("{}", text.trim_end())).build());
    }

    // No span is enabled, so the rest is never called.
    fn new_span(&self, _: &Attributes) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &span::Record) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

#[cfg(test)]
mod tests {
    use env_logger::{Builder, Target};

    #[test]
    fn events_are_logged_with_their_target_level_and_fields() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let target = Target::Pipe(Box::new(file.reopen().unwrap()));
        Builder::new().parse_filters("openraft=warn").format_timestamp(None).target(target).init();
        super::forward_to_log();
        assert!(tracing::error_span!(target: "openraft", "append").is_disabled());
        tracing::info!(target: "openraft", "routine");
        tracing::error!(target: "openraft::core", index = 7, "cannot {}", "append");
        assert_eq!(std::fs::read_to_string(file).unwrap(), "[ERROR openraft::core] cannot append index=7\n");
    }
}
