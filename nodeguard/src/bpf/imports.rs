//! Links the programs to the kernel's connection tracking functions: see [`ebpf_common::imports`].

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use aya_obj::generated::{BPF_PSEUDO_KFUNC_CALL, bpf_insn};
use ebpf_common::imports::{IS_LINKED, RELEASE, SKB_LOOKUP, XDP_LOOKUP};

use super::kernel;
use btf::{BtfError, Types};

const KERNEL: &str = "vmlinux";
const MODULE: &str = "nf_conntrack";
const FUNCTIONS: [(i32, &str); 3] = [
    (SKB_LOOKUP, "bpf_skb_ct_lookup"),
    (XDP_LOOKUP, "bpf_xdp_ct_lookup"),
    (RELEASE, "bpf_ct_release"),
];

/// `BPF_JMP | BPF_CALL`.
const CALL: u8 = 0x85;
/// `BPF_ALU64 | BPF_MOV | BPF_K`.
const MOVE_CONSTANT: u8 = 0xb7;

/// Why the functions cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum ImportError {
    #[error("cannot read the kernel's BTF")]
    Read(#[from] io::Error),
    #[error("this kernel has no BTF (CONFIG_DEBUG_INFO_BTF)")]
    NoBtf,
    #[error(transparent)]
    Btf(#[from] BtfError),
    #[error(
        "this kernel has no function {0}, which needs Linux 6.0 and CONFIG_DEBUG_INFO_BTF_MODULES"
    )]
    NoFunction(&'static str),
}

/// Where the running kernel has the functions.
pub(super) struct ConntrackImports {
    /// The BTF type ID of each import.
    ids: Vec<(i32, u32)>,
    /// The module's BTF, unless connection tracking is built into the kernel.
    module: Option<OwnedFd>,
}

impl ConntrackImports {
    /// Looks the functions up. If connection tracking is a module, it must be loaded.
    pub(super) fn find() -> Result<Self, ImportError> {
        let (_, kernel_btf) = kernel::btf_named(KERNEL)?.ok_or(ImportError::NoBtf)?;
        let (module, module_btf) = kernel::btf_named(MODULE)?.unzip();
        let mut functions = Types::of_kernel(&kernel_btf)?;
        if let Some(btf) = &module_btf {
            functions = functions.of_module(btf)?;
        }
        let mut ids = Vec::new();
        for (import, name) in FUNCTIONS {
            let id = functions.id(name).ok_or(ImportError::NoFunction(name))?;
            ids.push((import, id));
        }
        Ok(Self { ids, module })
    }

    /// The BTF that the linked calls refer to, if it is a module's.
    pub(super) fn module(&self) -> Option<BorrowedFd<'_>> {
        self.module.as_ref().map(AsFd::as_fd)
    }
}

/// Replaces every call of an import: with a call of the kernel's function, or without `imports`, with the result 0.
pub(super) fn link(instructions: &mut [bpf_insn], imports: Option<&ConntrackImports>) {
    for instruction in instructions {
        let is_helper_call = instruction.code == CALL && instruction.src_reg() == 0;
        if !is_helper_call || instruction.imm < IS_LINKED {
            continue;
        }
        let mut ids = imports.iter().flat_map(|it| &it.ids);
        match ids.find(|(import, _)| *import == instruction.imm) {
            Some((_, id)) => {
                instruction.set_src_reg(BPF_PSEUDO_KFUNC_CALL as u8);
                instruction.imm = id.cast_signed();
                // The offset is an index into the descriptors that are passed with the program. 0 means the kernel itself.
                instruction.off = i16::from(imports.is_some_and(|it| it.module.is_some()));
            }
            None => {
                // The destination register of a call is 0, which is also the register of its result.
                instruction.code = MOVE_CONSTANT;
                instruction.imm = i32::from(instruction.imm == IS_LINKED && imports.is_some());
            }
        }
    }
}
