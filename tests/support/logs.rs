//! Captures `tracing` and `log` output from the library and its dependencies, at every level.

use std::cell::RefCell;
use std::fmt::{Debug, Write};
use std::sync::{Mutex, OnceLock};

use tracing::field::{Field, Visit};
use tracing::span;
use tracing::subscriber::{DefaultGuard, NoSubscriber};

static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());

thread_local! {
    static THREAD_LINES: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    /// The spans this thread has entered, as one-based indices into `THREAD_LINES`.
    static SPAN_STACK: RefCell<Vec<u64>> = const { RefCell::new(Vec::new()) };
}

/// The number of active collectors. Logging is disabled at zero, so that it costs later tests
/// neither time nor memory.
static COLLECTING: Mutex<usize> = Mutex::new(0);

/// Installs `subscriber` for the current thread.
///
/// With only one dispatcher in the process, `tracing` caches a callsite's interest from whichever
/// thread reaches it first, so a concurrent test could disable it. A second dispatcher prevents
/// that.
pub fn subscribe(subscriber: impl tracing::Subscriber + Send + Sync + 'static) -> DefaultGuard {
    static SECOND_DISPATCHER: OnceLock<tracing::Dispatch> = OnceLock::new();
    SECOND_DISPATCHER.get_or_init(|| tracing::Dispatch::new(NoSubscriber::new()));
    tracing::subscriber::set_default(subscriber)
}

/// Captures `log` records from all threads and `tracing` output from this thread until dropped.
pub struct Collecting {
    _subscriber: DefaultGuard,
}

pub fn collect() -> Collecting {
    THREAD_LINES.with_borrow_mut(Vec::clear);
    let _ = log::set_logger(&Collector::Everything);
    let mut collecting = COLLECTING.lock().unwrap();
    *collecting += 1;
    log::set_max_level(log::LevelFilter::Trace);
    Collecting {
        _subscriber: subscribe(Collector::Everything),
    }
}

/// Like [`collect`], but [`lines`] also gets the warnings of the library's background thread.
pub fn collect_with_background_warnings() -> Collecting {
    let _ = tracing::subscriber::set_global_default(Collector::Warnings);
    collect()
}

impl Drop for Collecting {
    fn drop(&mut self) {
        let mut collecting = COLLECTING.lock().unwrap();
        *collecting -= 1;
        if *collecting == 0 {
            log::set_max_level(log::LevelFilter::Off);
            LINES.lock().unwrap().clear();
        }
    }
}

/// Returns all captured lines, including those of concurrent tests.
pub fn lines() -> Vec<String> {
    LINES.lock().unwrap().clone()
}

/// Returns the `tracing` output of this thread since [`collect`] was called.
pub fn thread_lines() -> Vec<String> {
    THREAD_LINES.with_borrow(Clone::clone)
}

enum Collector {
    Everything,
    Warnings,
}

impl log::Log for Collector {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        LINES.lock().unwrap().push(format!(
            "{} {}: {}",
            record.level(),
            record.target(),
            record.args()
        ));
    }

    fn flush(&self) {}
}

impl tracing::Subscriber for Collector {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        match self {
            Self::Everything => true,
            Self::Warnings => metadata.is_event() && *metadata.level() == tracing::Level::WARN,
        }
    }

    /// Records a span as `<level> <name> <fields>`, followed by ` < <parent>` if it has one.
    fn new_span(&self, span: &span::Attributes<'_>) -> span::Id {
        let mut line = Line(format!(
            "{} {}",
            span.metadata().level(),
            span.metadata().name()
        ));
        span.record(&mut line);
        let parent = SPAN_STACK
            .with_borrow(|stack| stack.last().copied())
            .filter(|_| span.is_contextual());
        THREAD_LINES.with_borrow_mut(|thread_lines| {
            let parent = parent.map(|id| thread_lines[id as usize - 1].clone());
            parent.inspect(|parent| line.0 += &format!(" < {parent}"));
            thread_lines.push(line.0.clone());
            LINES.lock().unwrap().push(line.0);
            span::Id::from_u64(thread_lines.len() as u64)
        })
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, event: &tracing::Event<'_>) {
        let mut line = Line(format!(
            "{} {}:",
            event.metadata().level(),
            event.metadata().target()
        ));
        event.record(&mut line);
        THREAD_LINES.with_borrow_mut(|thread_lines| thread_lines.push(line.0.clone()));
        LINES.lock().unwrap().push(line.0);
    }

    fn enter(&self, span: &span::Id) {
        SPAN_STACK.with_borrow_mut(|stack| stack.push(span.into_u64()));
    }

    fn exit(&self, _: &span::Id) {
        SPAN_STACK.with_borrow_mut(Vec::pop);
    }
}

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let _ = write!(self.0, " {field}={value:?}");
    }
}
