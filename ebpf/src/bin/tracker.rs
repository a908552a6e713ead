//! Marks the blocks of one loop device that have been written, zeroed or discarded.
//!
//! A request's sectors are counted only after all of its blocks are marked. Whatever this program misses therefore shows as a
//! difference to the device's own counters.

#![no_std]
#![no_main]
// This target's `core` has no atomic read-modify-write operations, although BPF has them.
#![feature(core_intrinsics)]
#![allow(internal_features)]

use core::intrinsics::{AtomicOrdering, atomic_or, atomic_xadd};

use aya_ebpf::bindings::BPF_F_MMAPABLE;
use aya_ebpf::macros::{btf_tracepoint, map};
use aya_ebpf::maps::Array;
use aya_ebpf::programs::BtfTracePointContext;
use ebpf_common::tracker::{
    BLOCK_SHIFT, COUNT_WORD, DISK_SEQUENCE, FIRST_MARK_WORD, SECTOR_SHIFT, Settings,
};

/// Covers the largest discard that ext4 sends, which is one block group of 128 MiB.
const MAX_WORDS: u64 = 512;

// SAFETY: the object is linked with nothing else, so no other symbol has this name.
#[unsafe(no_mangle)]
static SETTINGS: Settings = [0; _];

/// The loader sets its length.
#[map]
static MARKS: Array<u64> = Array::with_max_entries(1, BPF_F_MMAPABLE);

/// Runs for each completed request of any block device, before the kernel counts it.
#[btf_tracepoint(function = "block_rq_complete")]
pub fn track(context: BtfTracePointContext) -> i32 {
    let (request, bytes): (*const u8, u32) = (context.arg(0), context.arg(2));
    // SAFETY: the offsets come from the kernel's BTF, and the verifier checks each load against it. A null pointer reads as zero.
    let (sequence, flags, sector): (u64, u32, u64) = unsafe {
        let disk = member(member(request, 1), 2);
        (member(disk, 3), member(request, 4), member(request, 5))
    };
    let sectors = u64::from(bytes >> SECTOR_SHIFT);
    // The operations that change data have odd numbers.
    if sequence == setting(DISK_SEQUENCE) && flags & 1 != 0 && sectors != 0 {
        record(sector, sectors);
    }
    0
}

#[inline(always)]
fn record(sector: u64, sectors: u64) -> Option<()> {
    let shift = BLOCK_SHIFT - SECTOR_SHIFT;
    let (first, last) = (sector >> shift, (sector + sectors - 1) >> shift);
    let (head, tail) = (u64::MAX << (first % 64), u64::MAX >> (63 - last % 64));
    let (first_word, distance) = (first / 64, last / 64 - first / 64);
    if distance == 0 {
        mark(first_word, head & tail)?;
    } else {
        mark(first_word, head)?;
        mark(first_word + distance, tail)?;
        // With any other branch in this loop, the verifiers of Linux 6.1 and 6.12 follow too many paths.
        for step in 1..MAX_WORDS {
            if step == distance {
                break;
            }
            mark(first_word + step, u64::MAX)?;
        }
    }
    let count = MARKS.get_ptr_mut(COUNT_WORD)?;
    let counted = if distance <= MAX_WORDS { sectors } else { 0 };
    // SAFETY: the pointer is to an aligned word of the map, which others also access only atomically.
    unsafe { atomic_xadd::<_, _, { AtomicOrdering::SeqCst }>(count, counted) };
    Some(())
}

#[inline(always)]
fn mark(word: u64, mask: u64) -> Option<()> {
    let marks = MARKS.get_ptr_mut(FIRST_MARK_WORD + word as u32)?;
    // SAFETY: the pointer is to an aligned word of the map, which others also access only atomically.
    unsafe { atomic_or::<_, _, { AtomicOrdering::SeqCst }>(marks, mask) };
    Some(())
}

/// # Safety
/// The setting must be the offset of a `T` in the kernel's structure.
#[inline(always)]
unsafe fn member<T>(structure: *const u8, index: usize) -> T {
    // SAFETY: the caller's promise.
    unsafe {
        let member = structure.wrapping_add(setting(index) as usize);
        member.cast::<T>().read_volatile()
    }
}

#[inline(always)]
fn setting(index: usize) -> u64 {
    // SAFETY: the pointer is to a static. The read is volatile because the loader replaces the value that the compiler sees.
    unsafe { (&raw const SETTINGS[index]).read_volatile() }
}

// SAFETY: only the loader reads this section, and no other symbol has this name.
#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}
