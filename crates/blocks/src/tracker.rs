//! The BPF program that marks a loop device's changed blocks (`ebpf/src/bin/tracker.rs`).
//!
//! The program sets a mark after the write has completed, and a reader takes the mark before it reads the block. A block that
//! changes during or after that read is therefore marked again. Program and marks are pinned, and outlive any process.

use std::fs;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result};
use aya::maps::MapData;
use aya::programs::BtfTracePoint;
use aya::programs::links::FdLink;
use aya::{Btf, EbpfLoader, VerifierLogLevel};
use ebpf_common::tracker::{COUNT_WORD, DISK_SEQUENCE, FIRST_MARK_WORD, MEMBERS, Settings};
use memmap2::{MmapOptions, MmapRaw};
use nix::mount::{MsFlags, mount};
use nix::sys::statfs::{BPF_FS_MAGIC, statfs};

use crate::BlockSet;
use crate::device::Attachment;

const OBJECT: &[u8] = aya::include_bytes_aligned!("../../../ebpf/tracker.bpf.o");
const KERNEL_BTF: &str = "/sys/kernel/btf/vmlinux";
const MARKS_PIN: &str = "marks";
const LINK_PIN: &str = "link";

/// The marks of one running program.
pub(crate) struct Tracker {
    /// The ID of its map.
    pub id: u32,
    memory: MmapRaw,
}

impl Tracker {
    /// The one that is pinned in this directory.
    pub(crate) fn open(pins: &Path) -> Result<Self> {
        let map = MapData::from_pin(pins.join(MARKS_PIN))?;
        let info = map.info()?;
        let bytes = info.max_entries() as usize * size_of::<u64>();
        Ok(Self {
            id: info.id(),
            memory: MmapOptions::new().len(bytes).map_raw(&map.fd().as_fd())?,
        })
    }

    /// Replaces the one in this directory. The directory's parent becomes a BPF file system.
    pub(crate) fn start(pins: &Path, device: &Attachment, blocks: u64) -> Result<Self> {
        mount_bpffs(pins.parent().context("the pins have no parent directory")?)?;
        for pin in [LINK_PIN, MARKS_PIN] {
            // If it remains, pinning fails.
            let _ = fs::remove_file(pins.join(pin));
        }
        fs::create_dir_all(pins)?;
        let kernel = fs::read(KERNEL_BTF).with_context(|| format!("cannot read {KERNEL_BTF}"))?;
        let types = btf::Types::of_kernel(&kernel)?;
        let mut settings = Settings::default();
        settings[DISK_SEQUENCE] = device.sequence;
        for (setting, (structure, member)) in settings[DISK_SEQUENCE + 1..].iter_mut().zip(MEMBERS)
        {
            let offset = types.member_offset(structure, member);
            *setting = offset
                .with_context(|| format!("the kernel has no {structure}.{member}"))?
                .into();
        }
        let mut object = EbpfLoader::new()
            // A log would be megabytes long, and take a verification for each size of its buffer.
            .verifier_log_level(VerifierLogLevel::DISABLE)
            .override_global("SETTINGS", &settings, true)
            .map_max_entries(
                "MARKS",
                FIRST_MARK_WORD + u32::try_from(blocks.div_ceil(64))?,
            )
            .map_pin_path("MARKS", pins.join(MARKS_PIN))
            .load(OBJECT)?;
        let program: &mut BtfTracePoint = object
            .program_mut("track")
            .context("the object has no program")?
            .try_into()?;
        program.load("block_rq_complete", &Btf::parse(&kernel, <_>::default())?)?;
        let link = program.attach()?;
        FdLink::from(program.take_link(link)?).pin(pins.join(LINK_PIN))?;
        Self::open(pins)
    }

    /// The sectors whose blocks the program has marked.
    pub(crate) fn sectors(&self) -> u64 {
        self.words()[COUNT_WORD as usize].load(Ordering::SeqCst)
    }

    /// Returns the marked blocks, and clears their marks.
    pub(crate) fn take(&self) -> BlockSet {
        let words = self.words()[FIRST_MARK_WORD as usize..].iter().zip(0_u64..);
        let marked = words.filter(|(word, _)| word.load(Ordering::SeqCst) != 0);
        let blocks = marked.flat_map(|(word, index)| {
            let marks = word.swap(0, Ordering::SeqCst);
            (0..64).filter_map(move |bit| (marks >> bit & 1 == 1).then_some(index * 64 + bit))
        });
        BlockSet::from_sorted_iter(blocks).expect("the blocks ascend")
    }

    fn words(&self) -> &[AtomicU64] {
        let length = self.memory.len() / size_of::<u64>();
        // SAFETY: the mapping is aligned to a page, and lives as long as `self`. The program accesses its words only atomically.
        unsafe { std::slice::from_raw_parts(self.memory.as_ptr().cast(), length) }
    }
}

fn mount_bpffs(directory: &Path) -> Result<()> {
    fs::create_dir_all(directory)?;
    // A second mount would hide the pins of the first.
    let turn = fs::File::open(directory.join(".."))?;
    turn.lock()?;
    if statfs(directory)?.filesystem_type() != BPF_FS_MAGIC {
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        mount(Some("bpf"), directory, Some("bpf"), flags, Some("mode=700"))
            .context("cannot mount a BPF file system")?;
    }
    Ok(())
}
