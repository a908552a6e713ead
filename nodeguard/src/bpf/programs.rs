//! Loads the programs. aya creates their maps, but cannot load a program that calls a kernel function.

use std::collections::HashSet;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use aya::maps::Map;
use aya::{Ebpf, EbpfError};
use aya_obj::Object;

use super::error::BpfError;
use super::imports::{ConntrackImports, link};
use super::kernel::{self, ProgramImage, ProgramInfo, ProgramType};

/// The object's code, relocated to the maps of one plane.
pub(super) struct Code {
    object: Object,
    /// The instructions contain these descriptors' numbers.
    _maps: Vec<OwnedFd>,
}

/// A program in the kernel.
pub(super) struct LoadedProgram {
    pub(super) name: &'static str,
    pub(super) info: ProgramInfo,
    descriptor: OwnedFd,
}

/// The programs that judge incoming packets.
pub(super) struct IngressPrograms {
    pub(super) tcx: LoadedProgram,
    pub(super) xdp: LoadedProgram,
}

impl Code {
    /// Relocates an object to the maps that aya has created from it. None may have been taken out of `bpf` yet.
    pub(super) fn relocate(object: &[u8], bpf: &Ebpf) -> Result<Self, BpfError> {
        let mut object = Object::parse(object).map_err(EbpfError::from)?;
        let definitions = std::mem::take(&mut object.maps);
        let mut maps = Vec::new();
        for name in definitions.keys() {
            let Some(
                Map::Array(map)
                | Map::PerCpuArray(map)
                | Map::HashMap(map)
                | Map::LpmTrie(map)
                | Map::RingBuf(map),
            ) = bpf.map(name)
            else {
                return Err(BpfError::Incomplete("map of a supported type"));
            };
            let descriptor = map.fd().as_fd().try_clone_to_owned();
            maps.push(descriptor.map_err(BpfError::Descriptor)?);
        }
        let sections: HashSet<usize> = object.functions.keys().map(|it| it.0).collect();
        let targets = definitions.iter().zip(&maps);
        let targets = targets.map(|((name, map), file)| (name.as_str(), file.as_raw_fd(), map));
        object
            .relocate_maps(targets, &sections)
            .and_then(|()| object.relocate_calls(&sections))
            .map_err(EbpfError::from)?;
        Ok(Self {
            object,
            _maps: maps,
        })
    }

    /// Without `imports`, the programs leave every datagram to nftables unless its port is isolated.
    pub(super) fn load_ingress(
        &self,
        imports: Option<&ConntrackImports>,
    ) -> Result<IngressPrograms, BpfError> {
        Ok(IngressPrograms {
            tcx: self.load("guard_tcx", ProgramType::Classifier, imports)?,
            xdp: self.load("guard_xdp", ProgramType::Xdp, imports)?,
        })
    }

    /// The program that records the source ports of outgoing datagrams.
    pub(super) fn load_egress(&self) -> Result<LoadedProgram, BpfError> {
        self.load("guard_out", ProgramType::Classifier, None)
    }

    fn load(
        &self,
        name: &'static str,
        program_type: ProgramType,
        imports: Option<&ConntrackImports>,
    ) -> Result<LoadedProgram, BpfError> {
        let program = self.object.programs.get(name);
        let function = program.and_then(|it| self.object.functions.get(&it.function_key()));
        let function = function.ok_or(BpfError::Incomplete(name))?;
        let mut instructions = function.instructions.clone();
        link(&mut instructions, imports);
        let image = ProgramImage {
            name,
            program_type,
            instructions: &instructions,
            licence: &self.object.license,
            module: imports.and_then(ConntrackImports::module),
        };
        let rejected = |source, log| BpfError::Program { name, log, source };
        let descriptor = kernel::load_program(&image)
            .map_err(|source| rejected(source, kernel::verifier_message(&image)))?;
        let info = kernel::program_info(descriptor.as_fd());
        Ok(LoadedProgram {
            name,
            info: info.map_err(|source| rejected(source, String::new()))?,
            descriptor,
        })
    }
}

impl LoadedProgram {
    /// Its descriptor and its ID in the kernel.
    pub(super) fn handle(&self) -> (BorrowedFd<'_>, u32) {
        (self.descriptor.as_fd(), self.info.id)
    }

    /// Runs it once on a frame, and returns its verdict.
    pub(super) fn run(&self, frame: &[u8]) -> Result<u32, BpfError> {
        kernel::test_run(self.descriptor.as_fd(), frame).map_err(|source| BpfError::Program {
            name: self.name,
            log: String::new(),
            source,
        })
    }
}
