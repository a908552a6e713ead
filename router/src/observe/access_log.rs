//! The access log: one line of JSON per request, formatted off the request path.
//!
//! A worker fills a [`Record`], pushes it to its own [`Logger`] and goes on. Full batches go through
//! a bounded queue to one log thread, which writes them as JSON, or as tracing events for the text format.
//! When the log cannot keep up, records beyond a tenant's share are dropped and counted; requests never wait for it.

pub(crate) mod recent;
mod value;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, TrySendError, sync_channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use super::logging::Output;
use super::metrics::{ClientProtocol, Shard};
use crate::limits::traffic::DropKind;
use crate::limits::{Account, Claim, Shared};
use value::{Timestamps, Value as _};

/// Target of the tracing events, and so the value of `target` in each line.
pub const TARGET: &str = "access";

/// Bytes of a method, a host, a path and a user agent that are kept.
const METHOD_LIMIT: usize = 32;
const HOST_LIMIT: usize = 255;
const PATH_LIMIT: usize = 2048;
const AGENT_LIMIT: usize = 256;
/// Bytes of a tenant's and an upstream's name that are kept.
const NAME_LIMIT: usize = 255;

/// A batch is handed over when it holds this many records, or this many bytes of text.
const BATCH_RECORDS: usize = 64;
const BATCH_TEXT: usize = 64 * 1024;
/// Bytes of one worker's records that may wait for the log thread.
const BACKLOG_BYTES: usize = 4 << 20;
/// Batches that may wait for the log thread, all workers together.
const QUEUE: usize = 256;
/// How long the log thread rests after it found the queue empty. While it rests, no worker has to
/// wake it; [`QUEUE`] holds what 500,000 requests a second leave in that time.
const REST: Duration = Duration::from_millis(20);

/// What is known of one request when it is over.
///
/// Begin it when the head is read and hold it until the answer's last byte: it copies what it needs,
/// in one allocation.
#[derive(Clone, Debug)]
pub struct Record {
    /// When the request's first byte came.
    pub time: SystemTime,
    /// The client's address, as the listener saw it.
    pub client: SocketAddr,
    /// What the client speaks.
    pub protocol: ClientProtocol,
    /// The client's TLS session; `None` on the plain-HTTP listener.
    pub tls: Option<Tls>,
    /// Status of the answer; 0 if the client left before there was one.
    pub status: u16,
    /// Payload bytes of the request's body.
    pub request_bytes: u64,
    /// Payload bytes of the answer's body.
    pub response_bytes: u64,
    /// From the request's first byte to the answer's last.
    pub duration: Duration,
    /// Endpoint that answered, or was tried last.
    pub endpoint: Option<SocketAddr>,
    /// Whether the upstream connection came out of the pool.
    pub reused: bool,
    /// How many times the request was sent once more.
    pub retries: u8,
    /// Why the router itself refused or failed it, kebab-case.
    pub reason: Option<&'static str>,
    /// For a response that was cut short: the status that it would have had if it had not begun.
    pub failure_status: Option<u16>,
    text: Vec<u8>,
    parts: Parts,
    truncated: bool,
}

/// What the access log tells of a client's TLS session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tls {
    /// `1.2` or `1.3`.
    pub version: &'static str,
    /// Whether the client named a server (SNI).
    pub sni: bool,
    /// Whether the handshake resumed a session.
    pub resumed: bool,
}

/// What the client wrote, as it wrote it; any bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestLine<'a> {
    /// The method.
    pub method: &'a [u8],
    /// Host or `:authority`; empty if there is none.
    pub host: &'a [u8],
    /// Path and query.
    pub path: &'a [u8],
    /// `User-Agent`; empty if there is none.
    pub user_agent: &'a [u8],
}

/// Where the strings of a record lie in its text. Limits above keep every sum below `u16::MAX`.
#[derive(Clone, Copy, Debug, Default)]
struct Parts {
    method: Part,
    host: Part,
    path: Part,
    user_agent: Part,
    tenant: Part,
    upstream: Part,
    request_id: Part,
    traceparent: Part,
}

#[derive(Clone, Copy, Debug, Default)]
struct Part {
    start: u16,
    length: u16,
}

impl Part {
    fn append(text: &mut Vec<u8>, bytes: &[u8], limit: usize, truncated: &mut bool) -> Self {
        let kept = &bytes[..bytes.len().min(limit)];
        *truncated |= kept.len() < bytes.len();
        let part = Self {
            start: text.len() as u16,
            length: kept.len() as u16,
        };
        text.extend_from_slice(kept);
        part
    }

    /// The string in `text`; `None` if it is empty. Bytes that are not UTF-8 become U+FFFD.
    fn of(self, text: &[u8]) -> Option<Cow<'_, str>> {
        let bytes = self.bytes(text);
        (!bytes.is_empty()).then(|| String::from_utf8_lossy(bytes))
    }

    fn bytes(self, text: &[u8]) -> &[u8] {
        let start = usize::from(self.start);
        &text[start..start + usize::from(self.length)]
    }
}

/// Appends a line of JSON to `$json` or, if that is `None`, emits a tracing event.
macro_rules! emit {
    ($json:expr, target: $target:expr, $($name:ident = $value:expr,)*) => {
        if let Some(out) = $json {
            let start = out.len();
            $($value.write(concat!(",\"", stringify!($name), "\":"), out);)*
            $target.write(",\"target\":", out);
            out[start] = b'{';
            out.extend_from_slice(b"}\n");
        } else {
            tracing::info!(target: $target, $($name = $value.traced(),)*);
        }
    };
}

impl Record {
    /// A record of a request that begins. Long strings are cut, and the line says so.
    pub fn new(
        time: SystemTime,
        client: SocketAddr,
        protocol: ClientProtocol,
        tls: Option<Tls>,
        line: RequestLine<'_>,
    ) -> Self {
        let RequestLine {
            method,
            host,
            path,
            user_agent,
        } = line;
        // Room for the names of tenant and upstream too, so that there is one allocation.
        let length = method.len() + host.len() + path.len() + user_agent.len();
        let limit = METHOD_LIMIT + HOST_LIMIT + PATH_LIMIT + AGENT_LIMIT;
        let mut text = Vec::with_capacity(length.min(limit) + 64);
        let mut truncated = false;
        let cut = &mut truncated;
        let parts = Parts {
            method: Part::append(&mut text, method, METHOD_LIMIT, cut),
            host: Part::append(&mut text, host, HOST_LIMIT, cut),
            path: Part::append(&mut text, path, PATH_LIMIT, cut),
            user_agent: Part::append(&mut text, user_agent, AGENT_LIMIT, cut),
            ..Parts::default()
        };
        Self {
            time,
            client,
            protocol,
            tls,
            status: 0,
            request_bytes: 0,
            response_bytes: 0,
            duration: Duration::ZERO,
            endpoint: None,
            reused: false,
            retries: 0,
            reason: None,
            failure_status: None,
            text,
            parts,
            truncated,
        }
    }

    /// Notes the request's identifiers.
    pub fn identified(&mut self, request_id: Option<&str>, traceparent: Option<&str>) {
        let mut append = |value: Option<&str>| {
            let bytes = value.unwrap_or_default().as_bytes();
            Part::append(&mut self.text, bytes, NAME_LIMIT, &mut self.truncated)
        };
        self.parts.request_id = append(request_id);
        self.parts.traceparent = append(traceparent);
    }

    /// Notes which route the request took. Only the first call counts.
    ///
    /// The names are copied: sharing them would be a counter that every worker's core writes.
    pub fn routed(&mut self, tenant: &str, upstream: &str) {
        if self.parts.tenant.length != 0 {
            return;
        }
        let cut = &mut self.truncated;
        self.parts.tenant = Part::append(&mut self.text, tenant.as_bytes(), NAME_LIMIT, cut);
        self.parts.upstream = Part::append(&mut self.text, upstream.as_bytes(), NAME_LIMIT, cut);
    }

    /// Emits the record; `text` holds its strings.
    fn emit(&self, text: &[u8], timestamps: &mut Timestamps, json: Option<&mut Vec<u8>>) {
        let part = |part: Part| part.of(text);
        let (method, host, path) = (
            part(self.parts.method),
            part(self.parts.host),
            part(self.parts.path),
        );
        let (tenant, upstream) = (part(self.parts.tenant), part(self.parts.upstream));
        let user_agent = part(self.parts.user_agent);
        let (request_id, traceparent) = (part(self.parts.request_id), part(self.parts.traceparent));
        let microseconds = u64::try_from(self.duration.as_micros()).unwrap_or(u64::MAX);
        emit!(
            json,
            target: TARGET,
            time = timestamps.format(self.time),
            client = self.client,
            protocol = self.protocol.label(),
            tls = self.tls.map(|tls| tls.version),
            sni = self.tls.map(|tls| tls.sni),
            resumed = self.tls.map(|tls| tls.resumed),
            method = method.as_deref(),
            host = host.as_deref(),
            path = path.as_deref(),
            status = self.status,
            reason = self.reason,
            request_bytes = self.request_bytes,
            response_bytes = self.response_bytes,
            duration_us = microseconds,
            tenant = tenant.as_deref(),
            upstream = upstream.as_deref(),
            endpoint = self.endpoint,
            reused = self.endpoint.map(|_| self.reused),
            retries = (self.retries != 0).then_some(self.retries),
            user_agent = user_agent.as_deref(),
            request_id = request_id.as_deref(),
            traceparent = traceparent.as_deref(),
            truncated = self.truncated.then_some(true),
        );
    }
}

/// Records of one worker, on their way to the log thread.
#[derive(Debug)]
struct Batch {
    /// Each with where its text begins in `text`; its own text is empty.
    records: Vec<(u32, Record)>,
    text: Vec<u8>,
    /// Tells the worker when the batch is gone.
    alive: Arc<()>,
}

impl Batch {
    fn new() -> Self {
        Self {
            records: Vec::with_capacity(BATCH_RECORDS),
            text: Vec::with_capacity(BATCH_RECORDS * 128),
            alive: Arc::default(),
        }
    }

    fn emit(&self, output: &Output) {
        let mut json = output.is_json().then(|| Vec::with_capacity(1024));
        let mut timestamps = Timestamps::default();
        for (start, record) in &self.records {
            record.emit(
                &self.text[*start as usize..],
                &mut timestamps,
                json.as_mut(),
            );
            if let Some(line) = &mut json {
                output.write_line(line);
                line.clear();
            }
        }
    }
}

enum Message {
    Batch(Batch),
    Finish,
}

/// Makes the workers' [`Logger`]s; cheap to clone and to send.
#[derive(Clone)]
pub struct LogSender(SyncSender<Message>);

impl LogSender {
    /// The logger of the worker that writes `shard`, where dropped records are counted.
    pub fn logger(&self, shard: Arc<Shard>) -> Logger {
        Logger {
            queue: self.0.clone(),
            shard,
            batch: None,
            claims: VecDeque::new(),
            sent: VecDeque::new(),
        }
    }
}

/// One worker's end of the access log. What is left in it is handed over when it is dropped.
pub struct Logger {
    queue: SyncSender<Message>,
    shard: Arc<Shard>,
    batch: Option<Batch>,
    /// One for each record that is not written yet.
    claims: VecDeque<Claim>,
    /// The batches in the queue, with their lengths.
    sent: VecDeque<(Weak<()>, usize)>,
}

impl Logger {
    /// Takes a record; hands the batch over when it is full. Never waits.
    pub(crate) fn push(&mut self, mut record: Record, account: &Rc<Account>) {
        let bytes = size_of::<Record>() + record.text.len();
        let Some(claim) = account.try_claim(Shared::AccessLog, bytes, BACKLOG_BYTES) else {
            account.traffic.borrow_mut().count_drop(DropKind::LogRecord);
            self.shard.access_log_dropped.increment();
            return self.release_written();
        };
        self.claims.push_back(claim);
        let batch = self.batch.get_or_insert_with(Batch::new);
        // The text moves into the batch's own, so that what the log thread frees is one buffer per
        // batch and not one per record.
        let text = std::mem::take(&mut record.text);
        let start = batch.text.len() as u32;
        batch.text.extend_from_slice(&text);
        batch.records.push((start, record));
        if batch.records.len() >= BATCH_RECORDS || batch.text.len() >= BATCH_TEXT {
            self.flush();
        }
    }

    /// Whether there is nothing to [`Logger::flush`].
    pub fn is_empty(&self) -> bool {
        self.batch.is_none()
    }

    /// Hands over what there is, for an idle tick. Never waits.
    pub fn flush(&mut self) {
        self.release_written();
        if let Some(batch) = self.batch.take() {
            let sent = (Arc::downgrade(&batch.alive), batch.records.len());
            match self.queue.try_send(Message::Batch(batch)) {
                Ok(()) => self.sent.push_back(sent),
                // It grows until there is room; the claims bound it.
                Err(TrySendError::Full(message) | TrySendError::Disconnected(message)) => {
                    if let Message::Batch(batch) = message {
                        self.batch = Some(batch);
                    }
                }
            }
        }
    }

    fn release_written(&mut self) {
        while let Some((alive, records)) = self.sent.front()
            && alive.strong_count() == 0
        {
            self.claims.drain(..*records);
            self.sent.pop_front();
        }
    }
}

impl Drop for Logger {
    fn drop(&mut self) {
        self.flush();
        let left = self.batch.as_ref().map_or(0, |it| it.records.len());
        self.shard.access_log_dropped.add(left as u64);
    }
}

/// The log thread.
pub struct AccessLog {
    queue: SyncSender<Message>,
    ended: Receiver<()>,
}

impl AccessLog {
    /// Starts the log thread.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(output: Output) -> std::io::Result<Self> {
        let (queue, batches) = sync_channel(QUEUE);
        let (alive, ended) = sync_channel(1);
        std::thread::Builder::new()
            .name("access-log".to_owned())
            .spawn(move || {
                run(&batches, &output);
                drop(alive);
            })?;
        Ok(Self { queue, ended })
    }

    /// The workers' way in.
    pub fn sender(&self) -> LogSender {
        LogSender(self.queue.clone())
    }

    /// Writes what was handed over so far and ends the thread; waits for at most `patience`.
    pub fn finish(self, patience: Duration) {
        // A full queue is a log that does not keep up; waiting for room in it could take forever.
        for _ in 0..10 {
            if self.queue.try_send(Message::Finish).is_ok() {
                break;
            }
            std::thread::sleep(patience / 20);
        }
        // Nothing is ever sent; the end shows as a closed channel.
        let _ = self.ended.recv_timeout(patience / 2);
    }
}

fn run(queue: &Receiver<Message>, output: &Output) {
    while let Ok(first) = queue.recv() {
        let mut next = Ok(first);
        loop {
            match next {
                Ok(Message::Batch(batch)) => {
                    recent::keep(&batch);
                    batch.emit(output);
                }
                Err(TryRecvError::Empty) => break,
                Ok(Message::Finish) | Err(TryRecvError::Disconnected) => return output.flush(),
            }
            next = queue.try_recv();
            if matches!(next, Err(TryRecvError::Empty)) {
                output.flush();
                std::thread::sleep(REST);
                next = queue.try_recv();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use daemon::logging::LogFormat;
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;
    use crate::observe::logging::{Output, access_layer};

    fn record(line: RequestLine<'_>) -> Record {
        Record::new(
            UNIX_EPOCH + Duration::new(1_795_465_673, 123_456_789),
            "192.0.2.7:4711".parse().unwrap(),
            ClientProtocol::Http2,
            Some(Tls {
                version: "1.3",
                sni: true,
                resumed: false,
            }),
            line,
        )
    }

    /// What the log thread would write for the records.
    fn written(records: Vec<Record>) -> Vec<serde_json::Value> {
        let text = formatted(records, LogFormat::Json);
        text.lines()
            .map(|line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}")))
            .collect()
    }

    fn formatted(records: Vec<Record>, format: LogFormat) -> String {
        let output = Output::memory(format);
        let subscriber = tracing_subscriber::registry().with(access_layer(output.clone()));
        let (queue, batches) = sync_channel(QUEUE);
        let mut logger = LogSender(queue).logger(Arc::default());
        records
            .into_iter()
            .for_each(|record| logger.push(record, &Rc::default()));
        drop(logger);
        tracing::subscriber::with_default(subscriber, || run(&batches, &output));
        String::from_utf8(output.contents()).unwrap()
    }

    #[test]
    fn the_text_format_has_the_fields_too() {
        let text = formatted(vec![record(RequestLine::default())], LogFormat::Text);
        assert!(
            text.contains(r#"client=192.0.2.7:4711 protocol="h2" tls="1.3""#),
            "{text}"
        );
    }

    #[test]
    fn a_record_becomes_one_flat_json_object() {
        let mut record = record(RequestLine {
            method: b"GET",
            host: b"a.example.org",
            path: b"/x?y=1",
            user_agent: b"curl/8",
        });
        record.status = 200;
        record.response_bytes = 12;
        record.duration = Duration::from_micros(1500);
        record.endpoint = Some("10.0.0.1:31380".parse().unwrap());
        record.reused = true;
        record.routed("acme", "web");
        let lines = written(vec![record]);
        let expected = serde_json::json!({
            "target": "access", "time": "2026-11-23T20:27:53.123456Z",
            "client": "192.0.2.7:4711", "protocol": "h2", "tls": "1.3", "sni": true,
            "resumed": false, "method": "GET", "host": "a.example.org", "path": "/x?y=1",
            "status": 200, "request_bytes": 0, "response_bytes": 12, "duration_us": 1500,
            "tenant": "acme", "upstream": "web", "endpoint": "10.0.0.1:31380", "reused": true,
            "user_agent": "curl/8",
        });
        assert_eq!(lines, [expected]);
    }

    #[test]
    fn what_clients_write_cannot_break_out_of_its_string() {
        let path = b"/\"},{\"status\":200}\n{\"a\":\"\x00\x1b[31m\r\\\xff\xfe\xc3\x28";
        let lines = written(vec![record(RequestLine {
            method: b"G\nET",
            path,
            ..RequestLine::default()
        })]);
        assert_eq!(lines.len(), 1, "one request is one line");
        assert_eq!(lines[0]["path"], String::from_utf8_lossy(path).as_ref());
        assert_eq!(lines[0]["method"], "G\nET");
        assert_eq!(lines[0]["status"], 0);
        assert!(lines[0].get("host").is_none());
    }

    #[test]
    fn long_strings_are_cut_and_marked() {
        let path = vec![b'a'; 100_000];
        let cut = record(RequestLine {
            path: &path,
            host: &path,
            method: &path,
            user_agent: &path,
        });
        let whole = record(RequestLine {
            path: &path[..PATH_LIMIT],
            ..RequestLine::default()
        });
        let lines = written(vec![cut, whole]);
        assert_eq!(lines[0]["path"].as_str().unwrap().len(), PATH_LIMIT);
        assert_eq!(lines[0]["method"].as_str().unwrap().len(), METHOD_LIMIT);
        assert_eq!(lines[0]["truncated"], true);
        assert!(lines[1].get("truncated").is_none());
    }

    #[test]
    fn records_are_handed_over_in_batches_and_keep_their_own_text() {
        let (queue, batches) = sync_channel(QUEUE);
        let mut logger = LogSender(queue).logger(Arc::default());
        for n in 0..BATCH_RECORDS {
            assert!(batches.try_recv().is_err(), "handed over after {n}");
            let path = format!("/{n}");
            logger.push(
                record(RequestLine {
                    path: path.as_bytes(),
                    ..RequestLine::default()
                }),
                &Rc::default(),
            );
        }
        assert!(logger.is_empty());
        let Ok(Message::Batch(batch)) = batches.try_recv() else {
            panic!("a full batch is handed over at once");
        };
        for (n, (start, record)) in batch.records.iter().enumerate() {
            let path = record.parts.path.of(&batch.text[*start as usize..]);
            assert_eq!(path.unwrap(), format!("/{n}"));
        }
    }

    #[test]
    fn a_full_queue_drops_and_counts() {
        let (queue, batches) = sync_channel(1);
        let shard = Arc::<Shard>::default();
        let mut logger = LogSender(queue).logger(Arc::clone(&shard));
        for _ in 0..3 * BATCH_RECORDS + 5 {
            logger.push(record(RequestLine::default()), &Rc::default());
        }
        drop(logger);
        let dropped = 2 * BATCH_RECORDS as u64 + 5;
        assert_eq!(shard.access_log_dropped.value(), dropped);
        assert_eq!(batches.try_iter().count(), 1);
    }

    #[test]
    fn a_tenant_that_floods_a_slow_log_loses_only_its_own_records() {
        let ((queue, batches), [flooder, neighbour]) = (sync_channel(1), Account::pair());
        let mut logger = LogSender(queue).logger(Arc::default());
        let dropped = |account: &Account| {
            account.traffic.borrow().dropped[DropKind::LogRecord as usize] as usize
        };
        for index in 0..30_000 {
            logger.push(
                record(RequestLine::default()),
                if index % 100 == 0 {
                    &neighbour
                } else {
                    &flooder
                },
            );
        }
        assert!(dropped(&flooder) > 0 && dropped(&neighbour) == 0);
        let mut written = 0;
        while let Ok(Message::Batch(batch)) = batches.try_recv() {
            written += batch.records.len();
            drop(batch);
            logger.flush();
        }
        assert_eq!(
            (
                written + dropped(&flooder),
                flooder.holds(Shared::AccessLog)
            ),
            (30_000, 0)
        );
    }

    #[test]
    fn finish_writes_what_was_handed_over() {
        let output = Output::memory(LogFormat::Json);
        let log = AccessLog::start(output.clone()).unwrap();
        let mut logger = log.sender().logger(Arc::default());
        logger.push(record(RequestLine::default()), &Rc::default());
        logger.flush();
        log.finish(Duration::from_secs(10));
        assert!(output.contents().ends_with(b"}\n"));
    }
}
