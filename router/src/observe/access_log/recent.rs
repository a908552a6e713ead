//! Each tenant's most recent records, which the broker shows to that tenant.
//!
//! Only the log thread adds records, and a reader holds the lock only while it copies some, so no request ever waits here. A
//! record is filed under the tenant of its route, and one without a route is not kept. A tenant's records push out only its own,
//! and each [`Class`] has a buffer of its own, so that neither ordinary traffic nor a scanner or a denied crawler pushes errors out.

mod handover;
mod hosts;

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use daemon::timestamp::{rfc3339, since_epoch};
use hashbrown::HashMap;
use registry_client::access_log::{AccessLogQuery, RecentRequest, RecentRequests};

use self::handover::{Entry, Request};
pub(crate) use self::handover::{hand_over, take_over};
use self::hosts::{HostCounters, host_name};
use super::{Batch, Part, Record};

/// The tenants with recent requests share this much memory equally, within the next two bounds.
const TOTAL_BYTES: usize = 64 << 20;
const MIN_TENANT_BYTES: usize = 16 << 10;
const MAX_TENANT_BYTES: usize = 512 << 10;
/// Records have visitors' addresses, so they are not kept for longer.
const MAX_AGE: Duration = Duration::from_hours(24);
/// How often old records are removed, and the buffers of idle tenants are cut to their share.
const SWEEP_INTERVAL: Duration = Duration::from_mins(1);

static LOGS: LazyLock<Mutex<TenantLogs>> =
    LazyLock::new(|| Mutex::new(TenantLogs::new(SystemTime::now())));

struct TenantLogs {
    by_tenant: HashMap<Vec<u8>, TenantLog>,
    /// When this process began to keep records, in Unix microseconds.
    started: u64,
    /// The same for the first of the processes that have handed their records on to this one.
    complete_since: u64,
    /// Until when the records of the process that this one replaces are awaited.
    awaited_until: Option<SystemTime>,
    last_sweep: SystemTime,
}

struct TenantLog {
    /// That of its last record. It starts at the time in microseconds, so it grows across restarts and tells nothing about others.
    position: u64,
    /// By [`Class`].
    buffers: [Buffer; Class::ALL.len()],
    hosts: HostCounters,
}

/// The records that compete for one buffer.
#[derive(Clone, Copy)]
enum Class {
    Ordinary,
    /// What scanners and denied or limited clients get, in any number.
    Rejected,
    ClientError,
    ServerError,
}

impl Class {
    const ALL: [Self; 4] = [
        Self::Ordinary,
        Self::Rejected,
        Self::ClientError,
        Self::ServerError,
    ];

    fn of(status: u16) -> Self {
        match status {
            ..400 => Self::Ordinary,
            403 | 404 | 429 => Self::Rejected,
            400..500 => Self::ClientError,
            500.. => Self::ServerError,
        }
    }

    /// Its part of a tenant's memory, in eighths.
    fn eighths(self) -> usize {
        match self {
            Self::Ordinary => 4,
            Self::Rejected | Self::ClientError => 1,
            Self::ServerError => 2,
        }
    }

    /// Whether a query for these statuses can match any of its records.
    fn is_selected_by(self, statuses: &RangeInclusive<u16>) -> bool {
        let (first, last) = match self {
            Self::Ordinary => (0, 399),
            Self::Rejected => (403, 429),
            Self::ClientError => (400, 499),
            // A response that was cut short has any status.
            Self::ServerError => (0, u16::MAX),
        };
        first <= *statuses.end() && *statuses.start() <= last
    }
}

#[derive(Default)]
struct Buffer {
    /// Each record has its position, and its own text.
    records: VecDeque<(u64, Record)>,
    bytes: usize,
    /// The position of the last record that was removed.
    last_removed: u64,
}

pub(super) fn keep(batch: &Batch) {
    let now = SystemTime::now();
    let starts = batch.records.iter().map(|it| it.0 as usize);
    let ends = starts.skip(1).chain([batch.text.len()]);
    let records = batch.records.iter().zip(ends);
    let records = records.map(|((start, record), end)| (record, &batch.text[*start as usize..end]));
    let mut successor = handover::successor();
    if let Some(socket) = &mut *successor {
        let entries = records.map(|(record, text)| Entry::Late(Request::of(record, text)));
        if handover::send(socket, entries).is_err() {
            *successor = None;
        }
        return;
    }
    let mut logs = lock();
    for (record, text) in records {
        logs.add(record, text, now);
    }
    logs.sweep_if_due(now);
}

pub(crate) fn read(tenant: &str, query: &AccessLogQuery) -> RecentRequests {
    let (records, mut response) = lock().select(tenant, query, SystemTime::now());
    response.requests = records.iter().map(report).collect();
    response
}

fn lock() -> MutexGuard<'static, TenantLogs> {
    LOGS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn microseconds(time: SystemTime) -> u64 {
    since_epoch(time).as_micros() as u64
}

fn report(record: &Record) -> RecentRequest {
    let text = |part: Part| part.of(&record.text).unwrap_or_default().into_owned();
    RecentRequest {
        time: rfc3339(record.time),
        client: record.client.ip().to_canonical().to_string(),
        method: text(record.parts.method),
        host: String::from_utf8_lossy(host_of(record)).to_ascii_lowercase(),
        path: text(record.parts.path),
        status: record.status,
        response_bytes: record.response_bytes,
        duration_microseconds: record.duration.as_micros() as u64,
        user_agent: text(record.parts.user_agent),
        reason: record.reason.map(str::to_owned),
    }
}

fn host_of(record: &Record) -> &[u8] {
    host_name(record.parts.host.bytes(&record.text))
}

/// The status under which a record is filed: a server error also if the response had begun with another.
fn outcome(record: &Record) -> u16 {
    let failure = record.failure_status.filter(|it| *it >= 500);
    failure.unwrap_or(record.status)
}

impl TenantLogs {
    fn new(now: SystemTime) -> Self {
        Self {
            by_tenant: HashMap::new(),
            started: microseconds(now),
            complete_since: microseconds(now),
            awaited_until: None,
            last_sweep: now,
        }
    }

    fn share(&self) -> usize {
        (TOTAL_BYTES / self.by_tenant.len().max(1)).clamp(MIN_TENANT_BYTES, MAX_TENANT_BYTES)
    }

    /// `text` has the record's strings.
    fn add(&mut self, record: &Record, text: &[u8], now: SystemTime) {
        let tenant = record.parts.tenant.bytes(text);
        if tenant.is_empty() {
            return;
        }
        let share = self.share();
        let log = self.of_tenant(tenant, now);
        let mut record = record.clone();
        record.text = text.to_vec();
        log.position += 1;
        log.hosts.count(host_of(&record), outcome(&record), now);
        let buffer = &mut log.buffers[Class::of(outcome(&record)) as usize];
        buffer.bytes += size(&record);
        buffer.records.push_back((log.position, record));
        log.trim(share);
    }

    fn of_tenant(&mut self, tenant: &[u8], now: SystemTime) -> &mut TenantLog {
        self.by_tenant
            .entry_ref(tenant)
            .or_insert_with(|| TenantLog {
                // The clock may have been read before `started`. A smaller position would look like an earlier process's.
                position: microseconds(now).max(self.started),
                buffers: Default::default(),
                hosts: HostCounters::default(),
            })
    }

    fn sweep_if_due(&mut self, now: SystemTime) {
        if now
            .duration_since(self.last_sweep)
            .is_ok_and(|it| it < SWEEP_INTERVAL)
        {
            return;
        }
        self.last_sweep = now;
        let share = self.share();
        self.by_tenant.retain(|_, log| {
            log.trim(share);
            for buffer in &mut log.buffers {
                buffer.remove_while(|_, oldest| is_expired(oldest, now));
                buffer.records.shrink_to(2 * buffer.records.len());
            }
            log.buffers.iter().any(|it| it.bytes > 0)
        });
    }

    /// Returns copies of the matching records, and the rest of the response.
    fn select(
        &mut self,
        tenant: &str,
        query: &AccessLogQuery,
        now: SystemTime,
    ) -> (Vec<Record>, RecentRequests) {
        // A router without traffic has not swept.
        self.sweep_if_due(now);
        // A follower must not move past records that are on their way.
        if let Some(position) = query.after
            && self.awaited_until.is_some_and(|it| now < it)
        {
            let unchanged = RecentRequests {
                position,
                ..RecentRequests::default()
            };
            return (Vec::new(), unchanged);
        }
        // The previous process has taken its last records along.
        let has_restarted = query.after.is_some_and(|it| it < self.complete_since);
        let Some(log) = self.by_tenant.get_mut(tenant.as_bytes()) else {
            let position = self.started;
            return (
                Vec::new(),
                RecentRequests {
                    position,
                    skipped: has_restarted,
                    ..RecentRequests::default()
                },
            );
        };
        // A position that is ahead is from before the clock was set back.
        let after = query.after.filter(|it| *it <= log.position);
        let statuses = query.min_status.unwrap_or(0)..=query.max_status.unwrap_or(u16::MAX);
        let classes = Class::ALL.into_iter();
        let classes = classes.filter(|it| it.is_selected_by(&statuses));
        let is_wanted = |record: &Record| {
            (statuses.contains(&record.status) || statuses.contains(&outcome(record)))
                && query
                    .host
                    .as_ref()
                    .is_none_or(|it| it.as_bytes().eq_ignore_ascii_case(host_of(record)))
        };
        let mut found = Vec::new();
        let mut has_lost = has_restarted;
        for buffer in classes.map(|it| &log.buffers[it as usize]) {
            has_lost |= after.is_some_and(|it| it < buffer.last_removed);
            let newer = buffer
                .records
                .iter()
                .rev()
                .take_while(|it| Some(it.0) > after);
            found.extend(newer.filter(|it| is_wanted(&it.1)));
        }
        found.sort_unstable_by_key(|it| it.0);
        let surplus = query
            .limit
            .map_or(0, |limit| found.len().saturating_sub(limit.into()));
        let response = RecentRequests {
            requests: Vec::new(),
            position: log.position,
            skipped: has_lost || (after.is_some() && surplus > 0),
            hosts: log.hosts.read(now),
        };
        (
            found[surplus..].iter().map(|it| it.1.clone()).collect(),
            response,
        )
    }
}

impl TenantLog {
    fn trim(&mut self, share: usize) {
        for (class, buffer) in Class::ALL.into_iter().zip(&mut self.buffers) {
            buffer.remove_while(|bytes, _| bytes > share / 8 * class.eighths());
        }
    }
}

impl Buffer {
    /// `should_remove` gets the buffer's size and its oldest record.
    fn remove_while(&mut self, should_remove: impl Fn(usize, &Record) -> bool) {
        while let Some((position, record)) = self.records.front()
            && should_remove(self.bytes, record)
        {
            self.bytes -= size(record);
            self.last_removed = *position;
            self.records.pop_front();
        }
    }
}

fn size(record: &Record) -> usize {
    size_of::<(u64, Record)>() + record.text.len()
}

fn is_expired(record: &Record, now: SystemTime) -> bool {
    now.duration_since(record.time + record.duration)
        .is_ok_and(|age| age > MAX_AGE)
}

#[cfg(test)]
mod tests;
