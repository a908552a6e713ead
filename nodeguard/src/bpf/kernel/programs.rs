//! The commands of bpf(2) for programs, and for the BTF that their imports refer to.

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use aya_obj::generated::{BPF_F_XDP_HAS_FRAGS, bpf_insn, bpf_prog_info, bpf_prog_type};

use super::{ATTACH_XDP, bpf, number, object_info, owned};

const PROG_LOAD: libc::c_long = 5;
const PROG_TEST_RUN: libc::c_long = 10;
const BTF_GET_FD_BY_ID: libc::c_long = 19;
const BTF_GET_NEXT_ID: libc::c_long = 23;

/// The verifier gives up with `EAGAIN` when the process receives a signal.
const LOAD_ATTEMPTS: usize = 5;
const VERIFIER_LOG_BYTES: usize = 1 << 20;

/// The hook that a program is written for.
#[derive(Clone, Copy)]
pub(in crate::bpf) enum ProgramType {
    Classifier,
    Xdp,
}

/// A program that is ready to be loaded.
pub(in crate::bpf) struct ProgramImage<'a> {
    pub(in crate::bpf) name: &'a str,
    pub(in crate::bpf) program_type: ProgramType,
    pub(in crate::bpf) instructions: &'a [bpf_insn],
    pub(in crate::bpf) licence: &'a CStr,
    /// The BTF of the module whose functions the program calls with the offset 1.
    pub(in crate::bpf) module: Option<BorrowedFd<'a>>,
}

/// What the kernel reports about a loaded program.
pub(in crate::bpf) struct ProgramInfo {
    pub(in crate::bpf) id: u32,
    pub(in crate::bpf) instructions: u32,
    pub(in crate::bpf) verified_instructions: u32,
}

#[repr(C)]
#[derive(Default)]
struct LoadAttributes {
    program_type: u32,
    instruction_count: u32,
    instructions: u64,
    licence: u64,
    log_level: u32,
    log_bytes: u32,
    log: u64,
    kernel_version: u32,
    flags: u32,
    name: [u8; 16],
    device: u32,
    expected_attach_type: u32,
    /// The fields from `prog_btf_fd` to `core_relo_cnt`.
    unused: [u64; 6],
    descriptors: u64,
}

#[repr(C)]
#[derive(Default)]
struct TestRunAttributes {
    program: u32,
    verdict: u32,
    input_bytes: u32,
    output_bytes: u32,
    input: u64,
    output: u64,
    repeat: u32,
    duration: u32,
}

#[repr(C)]
#[derive(Default)]
struct IdAttributes {
    id: u32,
    next_id: u32,
}

/// `struct bpf_btf_info`.
#[repr(C)]
#[derive(Default)]
struct BtfInfo {
    data: u64,
    data_bytes: u32,
    id: u32,
    name: u64,
    name_bytes: u32,
    is_from_kernel: u32,
}

pub(in crate::bpf) fn load_program(image: &ProgramImage<'_>) -> io::Result<OwnedFd> {
    for _ in 1..LOAD_ATTEMPTS {
        match load_with_log(image, &mut []) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => return result,
        }
    }
    load_with_log(image, &mut [])
}

/// The verifier's reason for rejecting a program, or nothing if it gives none.
pub(in crate::bpf) fn verifier_message(image: &ProgramImage<'_>) -> String {
    let mut log = vec![0; VERIFIER_LOG_BYTES];
    if load_with_log(image, &mut log).is_ok() {
        return String::new();
    }
    let log = CStr::from_bytes_until_nul(&log).unwrap_or_default();
    let log = log.to_string_lossy();
    // The log ends with the reason and a line of statistics.
    let mut lines = log.lines().rev();
    let reason = lines.find(|line| !line.starts_with("processed "));
    reason.unwrap_or_default().to_owned()
}

fn load_with_log(image: &ProgramImage<'_>, log: &mut [u8]) -> io::Result<OwnedFd> {
    let mut attributes = LoadAttributes {
        instruction_count: image.instructions.len() as u32,
        instructions: image.instructions.as_ptr() as u64,
        licence: image.licence.as_ptr() as u64,
        ..LoadAttributes::default()
    };
    for (target, byte) in attributes.name[..15].iter_mut().zip(image.name.bytes()) {
        *target = byte;
    }
    match image.program_type {
        ProgramType::Classifier => {
            attributes.program_type = bpf_prog_type::BPF_PROG_TYPE_SCHED_CLS as u32;
        }
        ProgramType::Xdp => {
            attributes.program_type = bpf_prog_type::BPF_PROG_TYPE_XDP as u32;
            attributes.expected_attach_type = ATTACH_XDP;
            attributes.flags = BPF_F_XDP_HAS_FRAGS;
        }
    }
    let descriptors = image.module.map(|module| [0, module.as_raw_fd()]);
    if let Some(descriptors) = &descriptors {
        attributes.descriptors = descriptors.as_ptr() as u64;
    }
    if !log.is_empty() {
        attributes.log_level = 1;
        attributes.log_bytes = log.len() as u32;
        attributes.log = log.as_mut_ptr() as u64;
    }
    owned(bpf(PROG_LOAD, &mut attributes)?)
}

pub(in crate::bpf) fn program_info(program: BorrowedFd<'_>) -> io::Result<ProgramInfo> {
    // SAFETY: the struct consists of integers, for which zero is a valid value. It also asks the kernel to fill no buffer.
    let mut info: bpf_prog_info = unsafe { std::mem::zeroed() };
    object_info(program, &mut info)?;
    Ok(ProgramInfo {
        id: info.id,
        instructions: info.xlated_prog_len / size_of::<bpf_insn>() as u32,
        verified_instructions: info.verified_insns,
    })
}

/// Runs a program once on a frame, and returns its verdict.
pub(in crate::bpf) fn test_run(program: BorrowedFd<'_>, frame: &[u8]) -> io::Result<u32> {
    let mut attributes = TestRunAttributes {
        program: number(program),
        input_bytes: u32::try_from(frame.len()).map_err(io::Error::other)?,
        input: frame.as_ptr() as u64,
        repeat: 1,
        ..TestRunAttributes::default()
    };
    bpf(PROG_TEST_RUN, &mut attributes)?;
    Ok(attributes.verdict)
}

/// The descriptor and the content of the BTF of the kernel (`vmlinux`) or of a loaded module.
pub(in crate::bpf) fn btf_named(wanted: &str) -> io::Result<Option<(OwnedFd, Vec<u8>)>> {
    let mut cursor = IdAttributes::default();
    while unless_missing(bpf(BTF_GET_NEXT_ID, &mut cursor))?.is_some() {
        cursor = IdAttributes {
            id: cursor.next_id,
            next_id: 0,
        };
        // Its owner may have been unloaded since it was listed.
        let Some(btf) = unless_missing(bpf(BTF_GET_FD_BY_ID, &mut cursor))? else {
            continue;
        };
        let btf = owned(btf)?;
        // A module's name has at most 55 bytes.
        let mut name = [0_u8; 64];
        let mut info = BtfInfo {
            name: name.as_mut_ptr() as u64,
            name_bytes: name.len() as u32,
            ..BtfInfo::default()
        };
        object_info(btf.as_fd(), &mut info)?;
        let name = CStr::from_bytes_until_nul(&name).unwrap_or_default();
        if info.is_from_kernel != 0 && name.to_bytes() == wanted.as_bytes() {
            let mut data = vec![0; info.data_bytes as usize];
            let mut request = BtfInfo {
                data: data.as_mut_ptr() as u64,
                data_bytes: info.data_bytes,
                ..BtfInfo::default()
            };
            object_info(btf.as_fd(), &mut request)?;
            return Ok(Some((btf, data)));
        }
    }
    Ok(None)
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
