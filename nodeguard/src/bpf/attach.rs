//! Links: which device runs which program. Each is pinned, so that it outlives the process and the
//! next one can put its program in the place of this one's. Kernels without tcx get [`tc`] filters.

mod rtnetlink;
mod tc;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::if_nametoindex;

use self::rtnetlink::Direction;
use self::tc::Filters;
use super::bpffs::{Pins, failure};
use super::error::BpfError;
use super::kernel;

const NOT_FIRST: &str =
    "another tc filter has priority 1 and runs before the guard: give it a higher number";

/// A device that is to be guarded, in the network namespace of the calling thread.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    /// Its index.
    pub index: u32,
    /// Its name, for reports.
    pub name: String,
    /// How. XDP is not for a port of a bridge: it would judge frames that are none of this node's.
    pub mode: Mode,
}

/// Where in the kernel a program is attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// At tcx ingress, or at classic tc if the kernel has no tcx.
    Tcx,
    /// In the driver.
    Xdp,
}

/// What is attached to a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Hook {
    Tcx,
    Xdp,
    /// At tcx egress, beside one of the others: it watches what leaves, and drops nothing.
    Out,
}

impl From<Mode> for Hook {
    fn from(mode: Mode) -> Self {
        match mode {
            Mode::Tcx => Self::Tcx,
            Mode::Xdp => Self::Xdp,
        }
    }
}

impl Hook {
    const ALL: [Self; 3] = [Self::Tcx, Self::Xdp, Self::Out];

    /// Its name in pins.
    fn name(self) -> &'static str {
        match self {
            Self::Tcx => "tcx",
            Self::Xdp => "xdp",
            Self::Out => "out",
        }
    }
}

/// What has become of a device.
#[derive(Clone, Debug)]
pub struct Attachment {
    /// Its index.
    pub index: u32,
    /// Its name.
    pub name: String,
    /// Whether and how.
    pub state: State,
}

/// Whether and how a device is guarded by BPF.
#[derive(Clone, Debug)]
pub enum State {
    /// As was asked.
    Attached(Mode),
    /// At tcx ingress, because XDP was refused.
    Fallback(Refusal),
    /// At classic tc, because the kernel has no tcx; with what falls short of the request, if anything.
    Classic(Option<String>),
    /// Not at all: nftables alone.
    Refused(Refusal),
}

/// Why a program could not be attached.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Another XDP program sits there, and stays.
    #[error("another XDP program is already attached")]
    Foreign,
    /// The driver has no native XDP, or not with this MTU or these queues.
    #[error("the driver does not support native XDP in its current configuration")]
    NoNativeXdp,
    /// Linux older than 6.6, where the fallback failed too.
    #[error("this kernel has no tcx, and classic tc (modules sch_ingress and cls_bpf) failed: {0}")]
    NoTc(String),
    /// Frames do not begin with an Ethernet header there.
    #[error("not an Ethernet device")]
    NotEthernet,
    /// There is no such device any more, or it has another name.
    #[error("no such device")]
    Gone,
    /// Something else.
    #[error("{0}")]
    Other(String),
}

/// A link that no longer enforces, or not for long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detached {
    /// Index of the device.
    pub index: u32,
    /// Its name.
    pub name: String,
    /// How it was attached.
    pub mode: Mode,
}

/// The loaded programs.
pub(super) struct Programs<'a> {
    pub(super) tcx: (BorrowedFd<'a>, u32),
    pub(super) xdp: (BorrowedFd<'a>, u32),
    /// If what leaves is to be watched.
    pub(super) out: Option<(BorrowedFd<'a>, u32)>,
}

/// Index of a device, and where something is attached to it.
type Place = (u32, Hook);

/// Our links.
pub(super) struct Links {
    folder: PathBuf,
    held: BTreeMap<Place, Held>,
    filters: Filters,
    /// The devices on which a held link had to be replaced or pinned again, by index.
    repaired: BTreeMap<u32, String>,
}

struct Held {
    link: OwnedFd,
    name: String,
    program: u32,
}

impl Links {
    pub(super) fn at(pins: &Pins) -> Self {
        Self {
            folder: pins.links(),
            held: BTreeMap::new(),
            filters: Filters::default(),
            repaired: BTreeMap::new(),
        }
    }

    /// Watches what leaves by the devices that are wanted, and says whether it does so at each that is guarded. For
    /// before [`Links::follow`], so that no program judges answers while their questions go unseen.
    pub(super) fn watch(
        &mut self,
        wanted: &[Device],
        ethernet: &BTreeSet<String>,
        program: (BorrowedFd<'_>, u32),
    ) -> bool {
        let mut complete = true;
        for device in wanted {
            let is_watched = admit(device, ethernet).is_err()
                || self.watch_device(device, program)
                // Pods and their devices go at any time.
                || admit(device, ethernet).is_err();
            complete &= is_watched;
        }
        complete
    }

    /// Makes the links those that are wanted, and says what came of each device.
    pub(super) fn follow(
        &mut self,
        wanted: &[Device],
        ethernet: &BTreeSet<String>,
        programs: &Programs<'_>,
    ) -> Result<Vec<Attachment>, BpfError> {
        let mut kept = BTreeSet::new();
        let mut kept_filters = BTreeSet::new();
        let mut report = Vec::new();
        for device in wanted {
            let state = match admit(device, ethernet) {
                Err(refusal) => State::Refused(refusal),
                Ok(()) => self.guard(device, programs),
            };
            let is_watched = programs.out.is_some_and(|(_, number)| {
                let held = self.held.get(&(device.index, Hook::Out));
                held.is_some_and(|held| held.program == number)
            });
            if is_watched {
                kept.insert((device.index, Hook::Out));
            }
            let egress = (device.index, Direction::Egress);
            if programs.out.is_some() && self.filters.contains(egress) {
                kept_filters.insert(egress);
            }
            let ingress = (device.index, Direction::Ingress);
            match &state {
                State::Classic(_) => drop(kept_filters.insert(ingress)),
                State::Attached(mode) => drop(kept.insert((device.index, Hook::from(*mode)))),
                State::Fallback(_) => drop(kept.insert((device.index, Hook::Tcx))),
                // Whatever is still attached is better than nothing.
                State::Refused(_) => {
                    kept_filters.insert(ingress);
                    let hooks = Hook::ALL.into_iter();
                    kept.extend(
                        hooks
                            .map(|hook| (device.index, hook))
                            .filter(|&place| is_alive(&self.folder, place)),
                    );
                }
            }
            report.push(Attachment {
                index: device.index,
                name: device.name.clone(),
                state,
            });
        }
        for (key, path) in pinned(&self.folder)? {
            if !kept.contains(&key) {
                self.held.remove(&key);
                remove(&path)?;
            }
        }
        let keep = |chain| kept_filters.contains(&chain);
        self.filters.retain(keep).map_err(BpfError::Filters)?;
        Ok(report)
    }

    /// Asks the kernel about each link; what is reported, [`Links::follow`] mends.
    pub(super) fn check(&self) -> Vec<Detached> {
        let broken = |(&(index, hook), held): (&Place, &Held)| {
            let sound = kernel::link_info(held.link.as_fd())
                .is_ok_and(|info| info.device == index && info.program == held.program);
            // Without its pin, a link lasts as long as this process.
            let pinned = fs::symlink_metadata(path_of(&self.folder, (index, hook))).is_ok();
            (!sound || !pinned).then(|| Detached {
                index,
                name: held.name.clone(),
                mode: match hook {
                    Hook::Xdp => Mode::Xdp,
                    Hook::Tcx | Hook::Out => Mode::Tcx,
                },
            })
        };
        let filters = self.filters.drifted().map(|(index, name)| Detached {
            index,
            name: name.to_owned(),
            mode: Mode::Tcx,
        });
        self.held.iter().filter_map(broken).chain(filters).collect()
    }

    /// The names of the devices whose link or filter was restored since the last call, by index.
    pub(super) fn take_repaired(&mut self) -> BTreeMap<u32, String> {
        let mut repaired = std::mem::take(&mut self.repaired);
        repaired.append(&mut self.filters.repaired);
        repaired
    }

    /// Whether the program sees everything that leaves by the device.
    fn watch_device(&mut self, device: &Device, program: (BorrowedFd<'_>, u32)) -> bool {
        match self.ensure(device, Hook::Out, program) {
            Err(error) if lacks_tcx(&error) => {
                let chain = (device.index, Direction::Egress);
                matches!(self.filters.ensure(chain, &device.name, program), Ok(true))
            }
            result => result.is_ok(),
        }
    }

    fn guard(&mut self, device: &Device, programs: &Programs<'_>) -> State {
        let refusal = match device.mode {
            Mode::Tcx => None,
            Mode::Xdp => match self.ensure(device, Hook::Xdp, programs.xdp) {
                Ok(()) => return State::Attached(Mode::Xdp),
                Err(error) => Some(xdp_refusal(&error)),
            },
        };
        match (self.ensure(device, Hook::Tcx, programs.tcx), refusal) {
            (Ok(()), None) => State::Attached(Mode::Tcx),
            (Ok(()), Some(refusal)) => State::Fallback(refusal),
            (Err(error), refusal) if lacks_tcx(&error) => {
                let chain = (device.index, Direction::Ingress);
                match self.filters.ensure(chain, &device.name, programs.tcx) {
                    Ok(true) => State::Classic(refusal.map(|it| format!("XDP unavailable: {it}"))),
                    Ok(false) => State::Classic(Some(NOT_FIRST.to_owned())),
                    Err(error) => State::Refused(gone_or(&error, Refusal::NoTc)),
                }
            }
            (Err(error), _) => State::Refused(gone_or(&error, Refusal::Other)),
        }
    }

    /// One link that runs our program: the pinned one if it is alive, else a new one.
    fn ensure(
        &mut self,
        device: &Device,
        hook: Hook,
        (program, number): (BorrowedFd<'_>, u32),
    ) -> io::Result<()> {
        let key = (device.index, hook);
        let path = path_of(&self.folder, key);
        let was_held = self.held.contains_key(&key);
        let mut is_intact = false;
        let link = match kernel::open(&path) {
            Ok(pinned) => match revived(&pinned, device.index, program, number)? {
                true => {
                    is_intact = true;
                    pinned
                }
                false => {
                    fs::remove_file(&path)?;
                    new_link(device.index, hook, program, &path)?
                }
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // Somebody removed the pin; what we hold is attached still.
                match self.held.remove(&key) {
                    Some(held) if revived(&held.link, device.index, program, number)? => {
                        kernel::pin(held.link.as_fd(), &path)?;
                        held.link
                    }
                    _ => new_link(device.index, hook, program, &path)?,
                }
            }
            Err(error) => return Err(error),
        };
        let held = Held {
            link,
            name: device.name.clone(),
            program: number,
        };
        self.held.insert(key, held);
        if was_held && !is_intact {
            self.repaired.insert(device.index, device.name.clone());
        }
        Ok(())
    }
}

fn admit(device: &Device, ethernet: &BTreeSet<String>) -> Result<(), Refusal> {
    if if_nametoindex(device.name.as_str()) != Ok(device.index) {
        return Err(Refusal::Gone);
    }
    if !ethernet.contains(&device.name) {
        return Err(Refusal::NotEthernet);
    }
    Ok(())
}

/// Whether a link is attached to that device; if so, it runs our program from now on. A dead one was
/// detached by hand, or its device is gone and another has its index.
fn revived(link: &OwnedFd, index: u32, program: BorrowedFd<'_>, number: u32) -> io::Result<bool> {
    let info = kernel::link_info(link.as_fd())?;
    if info.device != index {
        return Ok(false);
    }
    if info.program == number {
        return Ok(true);
    }
    match kernel::update(link.as_fd(), program) {
        Ok(()) => Ok(true),
        // It died since we asked.
        Err(error) if error.raw_os_error() == Some(libc::ENOLINK) => Ok(false),
        Err(error) => Err(error),
    }
}

fn new_link(index: u32, hook: Hook, program: BorrowedFd<'_>, path: &Path) -> io::Result<OwnedFd> {
    let link = attached(index, hook, program)?;
    // A failure closes the only descriptor, and that detaches.
    kernel::pin(link.as_fd(), path)?;
    Ok(link)
}

fn attached(index: u32, hook: Hook, program: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    match hook {
        Hook::Xdp => kernel::attach_xdp(program, index),
        // Somebody else may have claimed the first place for good; any place will do.
        Hook::Tcx | Hook::Out => {
            let at = |first| kernel::attach_tcx(program, index, hook == Hook::Out, first);
            at(true).or_else(|_| at(false))
        }
    }
}

fn xdp_refusal(error: &io::Error) -> Refusal {
    match error.raw_os_error() {
        // EEXIST: theirs is a generic one.
        Some(libc::EBUSY | libc::EEXIST) => Refusal::Foreign,
        Some(libc::EOPNOTSUPP | libc::EINVAL | libc::ENOMEM | libc::ENOSPC | libc::ERANGE) => {
            Refusal::NoNativeXdp
        }
        Some(libc::ENODEV) => Refusal::Gone,
        _ => Refusal::Other(error.to_string()),
    }
}

/// Linux before 6.6 rejects tcx as an unknown attach type.
fn lacks_tcx(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EINVAL)
}

fn gone_or(error: &io::Error, other: fn(String) -> Refusal) -> Refusal {
    match error.raw_os_error() {
        Some(libc::ENODEV) => Refusal::Gone,
        _ => other(error.to_string()),
    }
}

/// Names of devices whose frames begin with an Ethernet header; `lo` is none of them.
pub(super) fn ethernet_devices() -> BTreeSet<String> {
    let Ok(addresses) = getifaddrs() else {
        return BTreeSet::new();
    };
    addresses
        .filter(|entry| {
            let link = entry.address.as_ref().and_then(|it| it.as_link_addr());
            link.is_some_and(|link| link.hatype() == libc::ARPHRD_ETHER)
        })
        .map(|entry| entry.interface_name)
        .collect()
}

fn is_alive(folder: &Path, place: Place) -> bool {
    let info = kernel::open(&path_of(folder, place)).and_then(|it| kernel::link_info(it.as_fd()));
    info.is_ok_and(|info| info.device == place.0)
}

fn path_of(folder: &Path, (index, hook): Place) -> PathBuf {
    folder.join(format!("{}-{index}", hook.name()))
}

/// The pinned links. By index and not by name: a device's name may change and may hold a dot, which
/// the BPF file system does not allow.
fn pinned(folder: &Path) -> Result<Vec<(Place, PathBuf)>, BpfError> {
    let unread = |error| failure(folder, "cannot be read", error);
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).map_err(unread)? {
        let entry = entry.map_err(unread)?;
        let name = entry.file_name();
        let key = name.to_str().and_then(|name| {
            let (hook, index) = name.split_once('-')?;
            let hook = Hook::ALL.into_iter().find(|it| it.name() == hook)?;
            Some((index.parse().ok()?, hook))
        });
        if let Some(key) = key {
            found.push((key, entry.path()));
        }
    }
    Ok(found)
}

/// Detaches and unpins. The pin goes even if the kernel has nothing left to detach.
fn remove(path: &Path) -> Result<(), BpfError> {
    if let Ok(link) = kernel::open(path) {
        // What is dead already answers with an error.
        let _ = kernel::detach(link.as_fd());
    }
    fs::remove_file(path).map_err(|error| failure(path, "cannot be removed", error))
}

/// Removes the guard's classic tc filters from the network namespace of the calling thread.
pub(super) fn remove_filters() -> Result<(), BpfError> {
    Filters::default()
        .retain(|_| false)
        .map_err(BpfError::Filters)
}

/// Detaches everything that is pinned.
pub(super) fn remove_all(pins: &Pins) -> Result<(), BpfError> {
    for (_, path) in pinned(&pins.links())? {
        remove(&path)?;
    }
    Ok(())
}
