//! Why the fast plane is not there, or not as it should be. nftables enforces either way.

use std::io;
use std::path::PathBuf;

use aya::EbpfError;
use aya::maps::MapError;
use thiserror::Error;

/// A failure of the fast plane.
#[derive(Debug, Error)]
pub enum BpfError {
    /// This kernel or this process cannot run it at all.
    #[error("the BPF plane is unavailable: {missing}")]
    Unavailable {
        /// What is missing, as a sentence's end.
        missing: &'static str,
        /// What the kernel said.
        #[source]
        source: io::Error,
    },
    /// The embedded object was refused.
    #[error("the kernel rejected the BPF object")]
    Object(#[from] EbpfError),
    /// A program was refused.
    #[error("the kernel rejected the BPF program {name}{}{log}", if log.is_empty() { "" } else { ": " })]
    Program {
        /// Its name.
        name: &'static str,
        /// The verifier's reason, or nothing.
        log: String,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// The descriptor of a map could not be duplicated.
    #[error("cannot duplicate the descriptor of a BPF map")]
    Descriptor(#[source] io::Error),
    /// The object lacks something: it is not the one that this program was written for.
    #[error("the BPF object has no {0}")]
    Incomplete(&'static str),
    /// A map could not be read or written.
    #[error("the BPF map {name} cannot be {what}")]
    Map {
        /// Its name.
        name: &'static str,
        /// `read`, `written`, `pinned`.
        what: &'static str,
        /// Why.
        #[source]
        source: MapError,
    },
    /// More than a map holds.
    #[error("{wanted} {what} exceed the BPF plane's limit of {limit}")]
    TooMany {
        /// Of what.
        what: &'static str,
        /// How many the policy has.
        wanted: usize,
        /// How many there is room for.
        limit: u32,
    },
    /// Two ports count under one number.
    #[error("two isolated ports share counter slot {0}")]
    SharedSlot(u8),
    /// Filters of classic tc could not be listed or deleted.
    #[error("cannot remove the guard's tc filters")]
    Filters(#[source] io::Error),
    /// The folder of pins.
    #[error("{}: {what}", path.display())]
    Pins {
        /// Which file or folder.
        path: PathBuf,
        /// What could not be done with it.
        what: &'static str,
        /// Why.
        #[source]
        source: io::Error,
    },
}

/// What is missing on this machine, if that is all there is to say.
fn missing(error: &io::Error) -> Option<&'static str> {
    match error.raw_os_error() {
        Some(libc::EPERM | libc::EACCES) => {
            Some("this process lacks CAP_BPF, CAP_PERFMON, CAP_NET_ADMIN or CAP_SYS_ADMIN")
        }
        Some(libc::ENOSYS) => Some("this kernel does not support bpf(2)"),
        Some(libc::ENODEV) => Some("this kernel has no BPF file system"),
        _ => None,
    }
}

impl BpfError {
    /// Says [`BpfError::Unavailable`] where that is the whole story. For loading alone: later, the
    /// same answers of the kernel mean something else.
    pub(super) fn plainly(self) -> Self {
        let source = match &self {
            Self::Object(EbpfError::MapError(MapError::CreateError { io_error, .. })) => io_error,
            // The verifier says EACCES of a program that it does not like.
            Self::Program { source, .. } if source.raw_os_error() != Some(libc::EACCES) => source,
            Self::Pins { source, .. } => source,
            _ => return self,
        };
        match (missing(source), source.raw_os_error()) {
            (Some(missing), Some(number)) => Self::Unavailable {
                missing,
                source: io::Error::from_raw_os_error(number),
            },
            _ => self,
        }
    }
}
