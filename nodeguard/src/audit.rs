//! The report of audit mode: what `enforce` would drop, by source and port, in bounded memory.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use config::guard::IpProtocol;

use crate::nft::counts::Counts;
use crate::ruleset::Datum;
use crate::status::AuditedStatus;

/// Entries that are kept; the least busy ones go first.
const MAX_KEPT: usize = 1024;
/// Entries that are reported.
const MAX_REPORTED: usize = 100;
/// Ports listed for one source and protocol. The rest share an entry, so a scan cannot fill the report.
const MAX_PORTS: usize = 16;

/// A source, a protocol, and the destination port if there is a single one.
pub type Key = (IpAddr, IpProtocol, Option<u16>);

/// Totals of the kernel's short-lived counters.
#[derive(Debug, Default)]
pub struct Audit {
    totals: BTreeMap<Key, u64>,
    packets: u64,
    /// The kernel's values at the last reading.
    last: (BTreeMap<Key, u64>, u64),
}

impl Audit {
    /// Adds what the kernel has counted since the last reading. `counter` counts every audited packet.
    pub fn read(&mut self, counts: &Counts, counter: &str) {
        // A counter that is lower than before has expired and started again.
        let growth = |now: u64, last: u64| now.checked_sub(last).unwrap_or(now);
        let entries = counts.recorded.iter();
        let now: BTreeMap<Key, u64> = entries
            .filter_map(|(data, packets)| Some((key(data)?, *packets)))
            .collect();
        for (key, packets) in &now {
            let last = self.last.0.get(key).copied().unwrap_or(0);
            *self.totals.entry(*key).or_default() += growth(*packets, last);
        }
        let packets = counts.named.get(counter).map_or(0, |it| it.packets);
        self.packets += growth(packets, self.last.1);
        self.last = (now, packets);
        self.trim();
    }

    /// Notes that the kernel's counters start again at zero.
    pub fn restart(&mut self) {
        self.last = Default::default();
    }

    /// Removes the entries that a new policy no longer audits.
    pub fn retain(&mut self, is_audited: impl Fn(&Key) -> bool) {
        self.totals.retain(|key, _| is_audited(key));
    }

    /// All audited packets, including those without an entry.
    #[must_use]
    pub fn packets(&self) -> u64 {
        self.packets
    }

    /// The busiest entries.
    #[must_use]
    pub fn report(&self) -> Vec<AuditedStatus> {
        let status = |((source, protocol, port), packets): (Key, u64)| AuditedStatus {
            source,
            protocol: protocol.to_string(),
            port,
            packets,
        };
        busiest(&self.totals)
            .take(MAX_REPORTED)
            .map(status)
            .collect()
    }

    fn trim(&mut self) {
        let mut ports: BTreeMap<_, usize> = BTreeMap::new();
        let mut merged = BTreeMap::new();
        for ((source, protocol, port), packets) in busiest(&self.totals) {
            let listed = ports.entry((source, protocol)).or_default();
            *listed += usize::from(port.is_some());
            let port = port.filter(|_| *listed <= MAX_PORTS);
            *merged.entry((source, protocol, port)).or_default() += packets;
        }
        self.totals = busiest(&merged).take(MAX_KEPT).collect();
    }
}

fn busiest(totals: &BTreeMap<Key, u64>) -> impl Iterator<Item = (Key, u64)> {
    let mut all: Vec<_> = totals.clone().into_iter().filter(|it| it.1 > 0).collect();
    all.sort_by_key(|(_, packets)| Reverse(*packets));
    all.into_iter()
}

fn key(data: &[Datum]) -> Option<Key> {
    let port = match data.get(2) {
        Some(Datum::Port(port)) => Some(*port),
        _ => None,
    };
    Some((data.first()?.address()?, data.get(1)?.protocol()?, port))
}

#[cfg(test)]
mod tests {
    use config::guard::Protocol;

    use super::*;

    fn read(audit: &mut Audit, entries: impl IntoIterator<Item = (u32, u16, u64)>) {
        let entry = |(source, port, packets): (u32, u16, u64)| {
            (
                vec![
                    Datum::V4(source.into()),
                    Datum::Protocol(Protocol::Tcp),
                    Datum::Port(port),
                ],
                packets,
            )
        };
        let recorded = entries.into_iter().map(entry).collect();
        audit.read(
            &Counts {
                recorded,
                ..Counts::default()
            },
            "",
        );
    }

    #[test]
    fn totals_outlive_the_kernel_s_entries() {
        let mut audit = Audit::default();
        for packets in [Some(3), Some(3), Some(5), None, Some(7), Some(1)] {
            read(&mut audit, packets.map(|it| (1, 80, it)));
        }
        assert_eq!(audit.report()[0].packets, 5 + 7 + 1);
    }

    #[test]
    fn a_scan_hides_no_other_source_and_memory_is_bounded() {
        let mut audit = Audit::default();
        read(
            &mut audit,
            (1..=4000).map(|port| (1, port, 2)).chain([(2, 9100, 1)]),
        );
        let report = audit.report();
        assert_eq!(report.len(), MAX_PORTS + 2);
        assert_eq!(
            (report[0].port, report[MAX_PORTS + 1].port),
            (None, Some(9100))
        );
        assert_eq!(report.iter().map(|it| it.packets).sum::<u64>(), 8001);
        read(&mut audit, (10..4000).map(|source| (source, 80, 1)));
        assert_eq!(
            (audit.totals.len(), audit.report().len()),
            (MAX_KEPT, MAX_REPORTED)
        );
    }
}
