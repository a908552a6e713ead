//! Sets up logging: diagnostics on stderr, as in every program of the house, and the access log on
//! stdout or in a file.
//!
//! Both are written by threads of their own, so that a reader that does not read (a full pipe)
//! cannot stop a worker.

use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::files::LogFile;
use daemon::logging::{self, Apart, LogFormat, LoggingError};
use tokio::signal::unix::Signal;
use tracing::{Level, Subscriber};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::{self, MakeWriter};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{EnvFilter, Layer};

use super::access_log::{self, AccessLog, LogSender};
use super::lossy::Lossy;

static UNWRITTEN: AtomicU64 = AtomicU64::new(0);

/// How many records of the access log could not be written.
pub(super) fn unwritten_records() -> u64 {
    UNWRITTEN.load(Relaxed)
}

/// Modules, and where they are now.
const MOVED: [(&str, &str); 5] = [
    ("router", "registry"),
    ("router", "registrar"),
    ("router::registrar", "registrar"),
    ("router::registry", "registry"),
    ("router::announce", "registrar"),
];

/// The running log threads.
pub struct Logs {
    access: AccessLog,
    output: Output,
    diagnostics: logging::Logs,
}

/// Sets up tracing for the process and starts the log threads; see [`daemon::logging::start`]. The
/// filter does not touch the access log.
///
/// # Errors
/// A bad filter, no threads, or tracing that is already set up.
pub fn start(format: LogFormat, filter: Option<&str>) -> Result<Logs, LoggingError> {
    let filter = effective_filter(filter);
    let output = Output::stdout(format);
    let layer = access_layer(output.clone());
    let apart = Apart {
        target: access_log::TARGET,
        layer,
    };
    let diagnostics = logging::start(format, filter.as_deref(), Some(apart))?;
    let access = AccessLog::start(output.clone())?;
    Ok(Logs {
        access,
        output,
        diagnostics,
    })
}

/// The given filter, or else that of `RUST_LOG`, extended to the modules that have moved.
pub(crate) fn effective_filter(given: Option<&str>) -> Option<String> {
    let environment = std::env::var(EnvFilter::DEFAULT_ENV).ok();
    given.or(environment.as_deref()).map(with_present_names)
}

/// People's filters name modules. Where one has moved, its events still heed what was said of it.
fn with_present_names(filter: &str) -> String {
    let mut directives: Vec<String> = filter.split(',').map(str::to_owned).collect();
    for directive in filter.split(',').map(str::trim) {
        let end = directive.find(['=', '[']).unwrap_or(directive.len());
        let (target, rest) = directive.split_at(end);
        for (before, now) in MOVED {
            // The router's other modules have stayed.
            if let Some(within) = target.strip_prefix(before)
                && (before != "router" || within.is_empty())
            {
                directives.push(format!("{now}{within}{rest}"));
            }
        }
    }
    directives.join(",")
}

impl Logs {
    /// The workers' way into the access log.
    pub fn sender(&self) -> LogSender {
        self.access.sender()
    }

    /// Where the access log goes.
    pub fn access_output(&self) -> Output {
        self.output.clone()
    }

    /// Writes what is left and ends the threads; waits for a second or two, not for ever.
    pub fn finish(self) {
        self.access.finish(Duration::from_secs(1));
        self.diagnostics.finish();
    }
}

/// The layer that writes the access log as text, and no other events.
pub(super) fn access_layer<S>(output: Output) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'span> LookupSpan<'span>,
{
    // The configuration, which may name a file, is read after the layers are built.
    let layers = [false, true].map(|terminal| formatted(output.clone(), terminal));
    Vec::from(layers).boxed()
}

/// Writes the events while the output is, or is not, a terminal.
fn formatted<S>(output: Output, terminal: bool) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'span> LookupSpan<'span>,
{
    let is_terminal = Arc::clone(&output.is_terminal);
    let layer = fmt::layer()
        .with_writer(output)
        .with_ansi(terminal)
        .with_level(false)
        .without_time();
    let only = filter_fn(move |event| {
        event.target() == access_log::TARGET && is_terminal.load(Relaxed) == terminal
    });
    layer
        .with_filter(only.with_max_level_hint(Level::INFO))
        .boxed()
}

/// A buffered output that the access log's thread writes and flushes.
#[derive(Clone)]
pub struct Output {
    format: LogFormat,
    sink: Arc<Mutex<BufWriter<Sink>>>,
    is_terminal: Arc<AtomicBool>,
}

enum Sink {
    Stdout(Lossy<Stdout>),
    File(Lossy<LogFile>),
    #[cfg(test)]
    Memory(Vec<u8>),
}

/// Standard output without the buffer of [`io::Stdout`], which would hide how much was written.
struct Stdout;

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(nix::unistd::write(io::stdout(), bytes)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Output {
    fn stdout(format: LogFormat) -> Self {
        let sink = Sink::Stdout(Lossy::new(Stdout, &UNWRITTEN));
        Self::new(format, sink, io::stdout().is_terminal())
    }

    fn new(format: LogFormat, sink: Sink, is_terminal: bool) -> Self {
        Self {
            format,
            sink: Arc::new(Mutex::new(BufWriter::with_capacity(64 * 1024, sink))),
            is_terminal: Arc::new(AtomicBool::new(is_terminal)),
        }
    }

    /// Switches to a file. Call it before the first request.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn write_to(&self, file: &Path) -> io::Result<()> {
        *self.lock().get_mut() = Sink::File(Lossy::new(LogFile::open(file)?, &UNWRITTEN));
        self.is_terminal.store(false, Relaxed);
        Ok(())
    }

    /// At each signal, reopens the file if it was renamed or deleted.
    pub async fn reopen_on(self, mut signal: Signal) {
        while signal.recv().await.is_some() {
            let output = self.clone();
            // The log thread may hold the lock while it waits for a disk.
            let _ = tokio::task::spawn_blocking(move || output.reopen()).await;
        }
    }

    pub(super) fn is_json(&self) -> bool {
        self.format.is_json(self.is_terminal.load(Relaxed))
    }

    /// The sink counts what it cannot write.
    pub(super) fn write_line(&self, line: &[u8]) {
        let _ = self.lock().write_all(line);
    }

    pub(super) fn flush(&self) {
        let _ = self.lock().flush();
    }

    fn reopen(&self) {
        if let Sink::File(file) = self.lock().get_mut() {
            let file = file.output();
            if let Err(error) = file.reopen_if_moved() {
                let file = file.path().display();
                tracing::error!(%file, %error, "cannot reopen the access log: writing to the previous file");
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, BufWriter<Sink>> {
        // A torn line is the worst that a panic within a write can leave.
        self.sink.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[cfg(test)]
    pub(super) fn memory(format: LogFormat) -> Self {
        Self::new(format, Sink::Memory(Vec::new()), false)
    }

    #[cfg(test)]
    pub(super) fn contents(&self) -> Vec<u8> {
        match self.lock().get_ref() {
            Sink::Memory(bytes) => bytes.clone(),
            Sink::Stdout(_) | Sink::File(_) => Vec::new(),
        }
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Stdout(stdout) => stdout.write(bytes),
            Self::File(file) => {
                // After a failure the previous file stays open, and SIGUSR1 reports why.
                let _ = file.output().reopen_if_moved();
                file.write(bytes)
            }
            #[cfg(test)]
            Self::Memory(memory) => memory.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Stdout(stdout) => stdout.flush(),
            Self::File(file) => file.flush(),
            #[cfg(test)]
            Self::Memory(_) => Ok(()),
        }
    }
}

/// One event's hold of the output.
pub struct OutputGuard<'a>(MutexGuard<'a, BufWriter<Sink>>);

impl Write for OutputGuard<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        // The log thread flushes after a run of batches; a system call per line is what the
        // buffer is there to avoid.
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Output {
    type Writer = OutputGuard<'a>;

    fn make_writer(&'a self) -> OutputGuard<'a> {
        OutputGuard(self.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_heed_modules_that_have_moved() {
        for (given, understood) in [
            ("info", "info"),
            ("info,router::control=debug", "info,router::control=debug"),
            (
                "warn, router=debug",
                "warn, router=debug,registry=debug,registrar=debug",
            ),
            (
                "router::registry::follow=trace",
                "router::registry::follow=trace,registry::follow=trace",
            ),
            ("router::announce", "router::announce,registrar"),
        ] {
            assert_eq!(with_present_names(given), understood);
        }
    }
}
