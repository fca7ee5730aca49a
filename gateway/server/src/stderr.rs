//! Writes standard error. A server does so from one thread, so that a reader that stalls delays nothing else.
//!
//! Other commands write directly, and so wait for their reader.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write as _};
use std::panic::{self, PanicHookInfo};
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

/// Further log lines are dropped while this much text waits, which is about 30,000 lines.
const QUEUED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// How long the exit waits for the queued text.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a panicking thread waits for its message, which an abort would lose.
const PANIC_TIMEOUT: Duration = Duration::from_millis(100);

static QUEUE: OnceLock<Queue> = OnceLock::new();

enum Entry {
    Text(Box<[u8]>),
    /// Is dropped once the earlier entries are written, which disconnects the receiver.
    Flush(Sender<()>),
}

struct Queue {
    entries: Sender<Entry>,
    queued_bytes: AtomicUsize,
    dropped_lines: AtomicU64,
    /// Whether the writer has yet to reach an [`Entry::Flush`].
    is_flushing: AtomicBool,
}

impl Queue {
    fn push(&self, text: &[u8]) {
        self.queued_bytes.fetch_add(text.len(), Relaxed);
        // The writer never ends.
        let _ = self.entries.send(Entry::Text(text.into()));
    }

    fn flush(&self, timeout: Duration) {
        let (sender, written) = mpsc::channel();
        let _ = self.entries.send(Entry::Flush(sender));
        let _ = written.recv_timeout(timeout);
    }

    fn write_entries(&self, entries: Receiver<Entry>) {
        let mut reported_lines = 0;
        for entry in entries {
            match entry {
                Entry::Text(text) => {
                    let result = io::stderr().write_all(&text);
                    let is_last = self.queued_bytes.fetch_sub(text.len(), Relaxed) == text.len();
                    let dropped_lines = self.dropped_lines.load(Relaxed);
                    if result.is_err() {
                        self.dropped_lines.fetch_add(1, Relaxed);
                    } else if is_last && dropped_lines > reported_lines {
                        let count = dropped_lines - reported_lines;
                        tracing::warn!("{count} log lines were dropped, because standard error was not read");
                        reported_lines = dropped_lines;
                    }
                }
                Entry::Flush(sender) => {
                    self.is_flushing.store(false, Relaxed);
                    drop(sender);
                }
            }
        }
    }
}

/// Starts the thread that writes all further text, including the messages of panics.
pub(crate) fn start_writer() -> io::Result<()> {
    let (entries, receiver) = mpsc::channel();
    // The test harness finds the thread by its name.
    thread::Builder::new().name("framegate-log".to_owned()).spawn(|| QUEUE.wait().write_entries(receiver))?;
    QUEUE.get_or_init(|| Queue {
        entries,
        queued_bytes: AtomicUsize::new(0),
        dropped_lines: AtomicU64::new(0),
        is_flushing: AtomicBool::new(false),
    });
    // A program that calls `framegate::main` keeps its own hook. Taking a hook restores the default one.
    let installed = panic::take_hook();
    let is_default = std::ptr::eq(&raw const *installed, &raw const *panic::take_hook());
    panic::set_hook(if is_default { Box::new(report_panic) } else { installed });
    Ok(())
}

/// Writes a message that must not be dropped, such as the reason for the exit. A closed stream is ignored.
pub(crate) fn write(text: &[u8]) {
    match QUEUE.get() {
        Some(queue) => queue.push(text),
        None => drop(io::stderr().write_all(text)),
    }
}

/// Writes a log line, or drops it if the queue is full.
pub(crate) fn write_or_drop(line: &[u8]) {
    match QUEUE.get() {
        Some(queue) if queue.queued_bytes.load(Relaxed) >= QUEUED_BYTES_MAX => {
            queue.dropped_lines.fetch_add(1, Relaxed);
        }
        _ => write(line),
    }
}

/// Returns how many lines have found the queue full or the stream closed.
pub(crate) fn dropped_lines() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.dropped_lines.load(Relaxed))
}

/// Replaces the default panic hook, which writes on the panicking thread.
fn report_panic(info: &PanicHookInfo<'_>) {
    let mut text = format!("thread '{}' {info}\n", thread::current().name().unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text += &format!("stack backtrace:\n{backtrace}");
    }
    write_or_drop(text.as_bytes());
    // Only the first panic during a stall waits.
    if let Some(queue) = QUEUE.get().filter(|queue| !queue.is_flushing.swap(true, Relaxed)) {
        queue.flush(PANIC_TIMEOUT);
    }
}

/// Waits for the queued text when it is dropped, for at most [`EXIT_TIMEOUT`].
pub(crate) struct FlushGuard;

impl Drop for FlushGuard {
    fn drop(&mut self) {
        if let Some(queue) = QUEUE.get() {
            queue.flush(EXIT_TIMEOUT);
        }
    }
}
