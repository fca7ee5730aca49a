//! Logging to standard error. Standard output is reserved for command output.

use std::fmt;
use std::io::{self, IsTerminal as _};

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Registry, reload};

use crate::config::{LogFormat, LogLevel};
use crate::{stderr, terminal};

/// Changes the level of the installed subscriber.
pub(crate) struct LogHandle(reload::Handle<Targets, Registry>);

impl LogHandle {
    pub(crate) fn set_level(&self, level: LogLevel) {
        // This fails only if the subscriber was never installed.
        let _ = self.0.reload(filter(level));
    }
}

/// Installs the global subscriber.
pub(crate) fn start(level: LogLevel, format: LogFormat) -> LogHandle {
    let (filter, handle) = reload::Layer::new(filter(level));
    let registry = tracing_subscriber::registry().with(filter);
    let layer = tracing_subscriber::fmt::layer()
        .with_ansi(io::stderr().is_terminal())
        // The subscriber would write its own errors directly, which can block or panic.
        .log_internal_errors(false)
        .with_writer(move || LineWriter(format));
    let started = match format {
        LogFormat::Human => registry.with(layer.fmt_fields(EscapedFields).with_target(false)).try_init(),
        LogFormat::Json => registry.with(layer.json()).try_init(),
    };
    // This fails only if an embedding program or test has installed its own subscriber.
    drop(started);
    LogHandle(handle)
}

fn filter(level: LogLevel) -> Targets {
    let level = match level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    };
    // The NATS client logs every reconnection attempt. The backend reports what an operator needs.
    let client_level = if level >= LevelFilter::DEBUG { LevelFilter::INFO } else { LevelFilter::OFF };
    Targets::new().with_default(level).with_target("async_nats", client_level)
}

/// Escapes control characters in messages and fields, so that a client's text cannot forge a log line.
struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&terminal::escape(&text))
    }
}

/// Queues formatted lines for standard error.
struct LineWriter(LogFormat);

impl io::Write for LineWriter {
    /// The subscriber passes whole lines, so no character is split.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match self.0 {
            LogFormat::Human => stderr::write_or_drop(line),
            // The serializer escapes only ASCII control characters.
            LogFormat::Json => {
                stderr::write_or_drop(terminal::sanitize(&String::from_utf8_lossy(line)).as_bytes());
            }
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_are_escaped_in_messages_fields_and_spans() {
        let file = tempfile::NamedTempFile::new().expect("file");
        let builder = tracing_subscriber::fmt().with_ansi(false).without_time().with_target(false);
        let subscriber = builder.fmt_fields(EscapedFields).with_writer(file.reopen().expect("file")).finish();
        tracing::subscriber::with_default(subscriber, || {
            let text = "é\r\nX";
            tracing::warn_span!("login", user = %text)
                .in_scope(|| tracing::warn!(vhost = %text, "no {text}"));
        });
        let log = std::fs::read_to_string(file.path()).expect("read");
        assert_eq!(log.trim(), r"WARN login{user=é\r\nX}: no é\r\nX vhost=é\r\nX");
    }
}
