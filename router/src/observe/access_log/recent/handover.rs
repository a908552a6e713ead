//! Passes the tenants' recent records to the process that replaces this one, as lines of JSON on a socket.
//!
//! Stored records keep their positions, so a reader's cursor stays valid. Until the last of them has arrived, no cursor
//! advances. If they never arrive, readers learn that records are missing. The records of requests that end later follow, and count as new ones.

use std::io::{self, BufReader, BufWriter, Write};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use hashbrown::HashSet;
use serde::{Deserialize, Serialize};

use super::hosts::HostCounters;
use super::{Class, TenantLogs, lock, outcome, size};
use crate::observe::access_log::{Part, Record, RequestLine};
use crate::observe::metrics::ClientProtocol;

/// A new process that does not read must not hold up this one's log.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// An old process that does not send must not hold up the tenants' readers.
const ARRIVAL_TIMEOUT: Duration = Duration::from_mins(1);

/// Present once another process keeps the records.
static SUCCESSOR: Mutex<Option<BufWriter<UnixStream>>> = Mutex::new(None);

/// Different versions read this. Add fields with defaults.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Entry {
    Stored {
        position: u64,
        /// That of the last record that its buffer has lost.
        last_removed: u64,
        request: Request,
    },
    Hosts {
        tenant: String,
        counters: HostCounters,
    },
    /// All stored records were sent, and they go back to this position.
    Complete {
        since: u64,
    },
    Late(Request),
}

/// What a tenant is shown of a [`Record`].
#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    tenant: String,
    time: SystemTime,
    client: SocketAddr,
    method: String,
    host: String,
    path: String,
    user_agent: String,
    status: u16,
    failure_status: Option<u16>,
    reason: Option<String>,
    response_bytes: u64,
    duration: Duration,
}

/// Sends what is stored, and from then on every new record. Blocks.
pub(crate) fn hand_over(socket: UnixStream) -> io::Result<()> {
    socket.set_write_timeout(Some(WRITE_TIMEOUT))?;
    let mut socket = BufWriter::new(socket);
    let stored = lock().take_entries();
    send(&mut socket, stored)?;
    // The log thread waits only for what it has added meanwhile.
    let mut successor = successor();
    let mut logs = lock();
    let (rest, since) = (logs.take_entries(), logs.complete_since);
    drop(logs);
    send(
        &mut socket,
        rest.into_iter().chain([Entry::Complete { since }]),
    )?;
    *successor = Some(socket);
    Ok(())
}

/// Keeps the records of the process that this one replaces, on a thread that ends with that process.
pub(crate) fn take_over(socket: UnixStream) -> io::Result<()> {
    lock().awaited_until = Some(SystemTime::now() + ARRIVAL_TIMEOUT);
    let thread = std::thread::Builder::new().name("upgrade".to_owned());
    thread.spawn(move || {
        if let Err(error) = receive(socket) {
            tracing::warn!(%error, "cannot read the tenants' recent requests from the old process");
        }
        lock().awaited_until = None;
    })?;
    Ok(())
}

fn receive(socket: UnixStream) -> serde_json::Result<()> {
    let mut reasons = HashSet::new();
    for entry in serde_json::Deserializer::from_reader(BufReader::new(socket)).into_iter() {
        let entry = entry?;
        lock().inherit(entry, &mut reasons, SystemTime::now());
    }
    Ok(())
}

/// The log thread holds this while it files a batch.
pub(super) fn successor() -> MutexGuard<'static, Option<BufWriter<UnixStream>>> {
    SUCCESSOR.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn send(
    socket: &mut impl Write,
    entries: impl IntoIterator<Item = Entry>,
) -> io::Result<()> {
    for entry in entries {
        serde_json::to_writer(&mut *socket, &entry)?;
        socket.write_all(b"\n")?;
    }
    socket.flush()
}

impl Request {
    /// `text` has the record's strings.
    pub(super) fn of(record: &Record, text: &[u8]) -> Self {
        let text = |part: Part| part.of(text).unwrap_or_default().into_owned();
        Self {
            tenant: text(record.parts.tenant),
            time: record.time,
            client: record.client,
            method: text(record.parts.method),
            host: text(record.parts.host),
            path: text(record.parts.path),
            user_agent: text(record.parts.user_agent),
            status: record.status,
            failure_status: record.failure_status,
            reason: record.reason.map(str::to_owned),
            response_bytes: record.response_bytes,
            duration: record.duration,
        }
    }

    /// A binary has a fixed set of reasons. Each is leaked once, into `reasons`.
    fn into_record(self, reasons: &mut HashSet<&'static str>) -> Record {
        let line = RequestLine {
            method: self.method.as_bytes(),
            host: self.host.as_bytes(),
            path: self.path.as_bytes(),
            user_agent: self.user_agent.as_bytes(),
        };
        // Tenants are shown neither the protocol nor the upstream.
        let mut record = Record::new(self.time, self.client, ClientProtocol::Http1, None, line);
        record.routed(&self.tenant, "");
        let mut intern = |reason: String| {
            let known = reasons.get(reason.as_str()).copied();
            *reasons.get_or_insert(known.unwrap_or_else(|| reason.leak()))
        };
        Record {
            status: self.status,
            failure_status: self.failure_status,
            reason: self.reason.map(&mut intern),
            response_bytes: self.response_bytes,
            duration: self.duration,
            ..record
        }
    }
}

impl TenantLogs {
    /// Empties the buffers and the counters.
    pub(super) fn take_entries(&mut self) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (tenant, log) in &mut self.by_tenant {
            for buffer in &mut log.buffers {
                entries.extend(
                    buffer
                        .records
                        .iter()
                        .map(|(position, record)| Entry::Stored {
                            position: *position,
                            last_removed: buffer.last_removed,
                            request: Request::of(record, &record.text),
                        }),
                );
                let last_removed = buffer.last_removed;
                buffer.remove_while(|_, _| true);
                buffer.last_removed = last_removed;
            }
            entries.push(Entry::Hosts {
                tenant: String::from_utf8_lossy(tenant).into_owned(),
                counters: std::mem::take(&mut log.hosts),
            });
        }
        entries
    }

    pub(super) fn inherit(
        &mut self,
        entry: Entry,
        reasons: &mut HashSet<&'static str>,
        now: SystemTime,
    ) {
        match entry {
            Entry::Stored {
                position,
                last_removed,
                request,
            } => {
                let (share, record) = (self.share(), request.into_record(reasons));
                let log = self.of_tenant(record.parts.tenant.bytes(&record.text), now);
                log.position = log.position.max(position);
                let buffer = &mut log.buffers[Class::of(outcome(&record)) as usize];
                buffer.last_removed = buffer.last_removed.max(last_removed);
                buffer.bytes += size(&record);
                let index = buffer.records.partition_point(|it| it.0 < position);
                buffer.records.insert(index, (position, record));
                log.trim(share);
            }
            Entry::Hosts { tenant, counters } => {
                self.of_tenant(tenant.as_bytes(), now)
                    .hosts
                    .add(counters, now);
            }
            Entry::Complete { since } => (self.complete_since, self.awaited_until) = (since, None),
            Entry::Late(request) => {
                let record = request.into_record(reasons);
                self.add(&record, &record.text, now);
            }
        }
    }
}
