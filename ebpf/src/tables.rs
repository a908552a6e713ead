//! The maps. Hashes take memory as they fill, and an element that is removed is not reused while a
//! program may still look at it.

use aya_ebpf::bindings::BPF_F_NO_PREALLOC;
use aya_ebpf::helpers::generated::bpf_ktime_get_coarse_ns;
use aya_ebpf::macros::map;
use aya_ebpf::maps::lpm_trie::{Key, LpmTrie};
use aya_ebpf::maps::{Array, HashMap, PerCpuArray};
use ebpf_common::decide::Tables;
use ebpf_common::inbound::{self, InboundTables};
use ebpf_common::table::{
    ANSWERS_COME, Family, MOMENT, MOST_COUNTERS, MOST_DESTINATIONS, MOST_HOSTS, MOST_INBOUND,
    MOST_PORTS, MOST_RANGES, MOST_UPLINKS, PortEntry, Transport, port_index,
};

#[map]
static PORTS: Array<u32> = Array::with_max_entries(MOST_PORTS, 0);
#[map]
static DESTINATIONS4: HashMap<[u8; 4], u8> =
    HashMap::with_max_entries(MOST_DESTINATIONS, BPF_F_NO_PREALLOC);
#[map]
static DESTINATIONS6: HashMap<[u8; 16], u8> =
    HashMap::with_max_entries(MOST_DESTINATIONS, BPF_F_NO_PREALLOC);
#[map]
static HOSTS4: HashMap<[u8; 4], u8> = HashMap::with_max_entries(MOST_HOSTS, BPF_F_NO_PREALLOC);
#[map]
static HOSTS6: HashMap<[u8; 16], u8> = HashMap::with_max_entries(MOST_HOSTS, BPF_F_NO_PREALLOC);
#[map]
static RANGES4: LpmTrie<[u8; 4], u8> = LpmTrie::with_max_entries(MOST_RANGES, 0);
#[map]
static RANGES6: LpmTrie<[u8; 16], u8> = LpmTrie::with_max_entries(MOST_RANGES, 0);
#[map]
static INBOUND: LpmTrie<inbound::Key, u16> = LpmTrie::with_max_entries(MOST_INBOUND, 0);
#[map]
static UPLINKS: HashMap<u32, u16> = HashMap::with_max_entries(MOST_UPLINKS, BPF_F_NO_PREALLOC);
#[map]
static OPENINGS: Array<u64> = Array::with_max_entries(MOST_PORTS / inbound::PORTS_PER_WORD, 0);
#[map]
static CONFIG: Array<u32> = Array::with_max_entries(1, 0);
#[map]
static SOURCES: Array<u32> = Array::with_max_entries(1 << 16, 0);
#[map]
static STATS: PerCpuArray<u64> = PerCpuArray::with_max_entries(MOST_COUNTERS, 0);

/// The policy as the kernel holds it.
pub(crate) struct Maps;

impl Tables for Maps {
    #[inline(always)]
    fn port(&self, transport: Transport, port: u16) -> PortEntry {
        PortEntry(word(&PORTS, port_index(transport, port)))
    }

    #[inline(always)]
    fn destination(&self, family: Family, address: &[u8; 16]) -> u8 {
        match family {
            Family::V4 => flags(&DESTINATIONS4, &first_four(address)),
            Family::V6 => flags(&DESTINATIONS6, address),
        }
    }

    #[inline(always)]
    fn host(&self, family: Family, address: &[u8; 16]) -> u8 {
        match family {
            Family::V4 => flags(&HOSTS4, &first_four(address)),
            Family::V6 => flags(&HOSTS6, address),
        }
    }

    #[inline(always)]
    fn config(&self) -> u32 {
        word(&CONFIG, 0)
    }

    #[inline(always)]
    fn range(&self, family: Family, address: &[u8; 16]) -> u8 {
        let found = match family {
            Family::V4 => RANGES4.get(Key::new(32, first_four(address))),
            Family::V6 => RANGES6.get(Key::new(128, *address)),
        };
        match found {
            Some(flags) => *flags,
            None => 0,
        }
    }

    #[inline(always)]
    fn is_source(&self, port: u16) -> bool {
        let last = word(&SOURCES, u32::from(port));
        last != 0 && now().wrapping_sub(last) < ANSWERS_COME
    }
}

impl InboundTables for Maps {
    #[inline(always)]
    fn inbound(&self, key: inbound::Key) -> u16 {
        match INBOUND.get(Key::new(inbound::HEADER_BITS + 128, key)) {
            Some(value) => *value,
            None => 0,
        }
    }

    #[inline(always)]
    fn uplink(&self, device: u32) -> u16 {
        flags(&UPLINKS, &device)
    }

    #[inline(always)]
    fn openings(&self, index: u32) -> u64 {
        word(&OPENINGS, index)
    }
}

/// Moments since the machine started.
#[inline(always)]
pub(crate) fn now() -> u32 {
    // SAFETY: the helper takes nothing. The coarse clock is a tenth of the exact one's price.
    let nanoseconds = unsafe { bpf_ktime_get_coarse_ns() };
    (nanoseconds >> MOMENT) as u32
}

/// Notes that an isolated port is the source of a packet that leaves.
#[inline(always)]
pub(crate) fn note_source(port: u16) {
    if let Some(moment) = SOURCES.get_ptr_mut(u32::from(port)) {
        // SAFETY: the verifier knows the pointer to be an element of the map. Others may write it at the same time, and
        // write the same.
        unsafe {
            let now = now();
            // A write takes the line from all other CPUs.
            if *moment != now {
                *moment = now;
            }
        }
    }
}

/// Counts one.
#[inline(always)]
pub(crate) fn count(index: u32) {
    if let Some(counter) = STATS.get_ptr_mut(index) {
        // SAFETY: the verifier knows the pointer to be an element of the map, and this CPU is the
        // only one that writes to it: programs are not interrupted by each other here.
        unsafe { *counter += 1 };
    }
}

#[inline(always)]
fn word<V: Copy + Default>(map: &Array<V>, index: u32) -> V {
    match map.get(index) {
        Some(word) => *word,
        None => V::default(),
    }
}

#[inline(always)]
fn flags<K, V: Copy + Default>(map: &HashMap<K, V>, key: &K) -> V {
    // SAFETY: the map is made with BPF_F_NO_PREALLOC, so that an element lives until no program can
    // see it any more.
    match unsafe { map.get(key) } {
        Some(flags) => *flags,
        None => V::default(),
    }
}

#[inline(always)]
pub(crate) const fn first_four(address: &[u8; 16]) -> [u8; 4] {
    [address[0], address[1], address[2], address[3]]
}
