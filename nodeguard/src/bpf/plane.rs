//! The loaded plane.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use aya::EbpfLoader;
use aya::maps::{MapData, RingBuf};
use ebpf_common::event::Event;
use ebpf_common::table::{EVENTS, SOURCES};

use super::attach::{self, Attachment, Detached, Device, Links, Mode, Programs, ethernet_devices};
use super::bpffs::Pins;
use super::counters::{Books, Counters};
use super::error::BpfError;
use super::image::{Changes, Image};
use super::imports::ConntrackImports;
use super::maps::{Maps, taken};
use super::programs::{Code, IngressPrograms, LoadedProgram};
use super::tables::Tables;

const OBJECT: &[u8] = aya::include_bytes_aligned!(concat!(env!("OUT_DIR"), "/nodeguard.bpf.o"));

/// SHA-256 of the embedded BPF object, in hexadecimal digits.
pub const OBJECT_SHA256: &str = env!("NODEGUARD_BPF_SHA256");

/// The programs, their maps and their links.
pub struct Plane {
    code: Code,
    ingress: IngressPrograms,
    egress: LoadedProgram,
    conntrack: ConntrackLookup,
    maps: Maps,
    books: Books,
    events: RingBuf<MapData>,
    links: Links,
    pins: Pins,
    /// Whether links may have been given these programs since the counters were last settled.
    unsettled: bool,
}

/// Whether the programs look datagrams up in connection tracking, which they need to drop unlisted UDP.
///
/// The programs start without the lookup, because its module may not be loaded before nftables enforces default deny. The
/// first attachment after that replaces them, once. Both kinds use the same maps, and drop only what nftables drops.
enum ConntrackLookup {
    NotTried,
    Linked,
    Unavailable(anyhow::Error),
}

/// How large a program is in the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProgramSize {
    /// Its name.
    pub name: &'static str,
    /// Instructions after translation.
    pub instructions: u32,
    /// Instructions that the verifier went through.
    pub verified: u32,
}

impl Plane {
    /// Loads the programs with empty maps, attached to nothing. What runs on the devices is still
    /// what the process before has left.
    ///
    /// # Errors
    /// [`BpfError::Unavailable`] where this can never work; others if it went wrong.
    pub fn load(pins: &Path) -> Result<Self, BpfError> {
        Self::try_load(pins).map_err(BpfError::plainly)
    }

    fn try_load(pins: &Path) -> Result<Self, BpfError> {
        let pins = Pins::prepare(pins)?;
        let mut loader = EbpfLoader::new();
        // Programs of the next process know what these have seen leave.
        let sources = pins.map("sources");
        let mut bpf = loader.map_pin_path(SOURCES, sources).load(OBJECT)?;
        let code = Code::relocate(OBJECT, &bpf)?;
        Ok(Self {
            ingress: code.load_ingress(None)?,
            egress: code.load_egress()?,
            code,
            conntrack: ConntrackLookup::NotTried,
            maps: Maps::of(&mut bpf)?,
            books: Books::open(&mut bpf, &pins)?,
            events: taken(&mut bpf, EVENTS)?,
            links: Links::at(&pins),
            pins,
            unsettled: false,
        })
    }

    /// The half of an update that lets more through, for before nftables changes: afterwards
    /// whatever passes under the old policy or under this one passes here.
    ///
    /// # Errors
    /// If the policy does not fit or a map cannot be written. Then no port is isolated here, and
    /// nftables judges alone until an update succeeds.
    pub fn loosen(&mut self, tables: &Tables) -> Result<Changes, BpfError> {
        let next = Image::of(tables).map(|next| self.maps.image.loosened(&next));
        match next.and_then(|next| self.maps.write(&next)) {
            Ok(changes) => Ok(changes),
            Err(error) => {
                self.maps.surrender()?;
                Err(error)
            }
        }
    }

    /// The other half, for after nftables has changed: what is refused by this policy is dropped
    /// here too.
    ///
    /// # Errors
    /// If the policy does not fit or a map cannot be written. What is dropped until the next update
    /// is refused by nftables too.
    pub fn tighten(&mut self, tables: &Tables) -> Result<Changes, BpfError> {
        let next = Image::of(tables)?;
        let slot = |entry: &u32| ebpf_common::table::PortEntry(*entry).slot();
        let mut staying = self.maps.image.ports.clone();
        staying.retain(|index, entry| next.ports.get(index).map(slot) == Some(slot(entry)));
        let moved = self.maps.set_ports(&staying)?;
        self.books.assign(&next.slots)?;
        let mut changes = self.maps.write(&next)?;
        self.maps.image.slots = next.slots;
        changes.ports += moved;
        Ok(changes)
    }

    /// Attaches these programs to these devices, in the network namespace of the calling thread, and
    /// detaches them from all others. Where a program of an earlier process runs, it is replaced
    /// between two packets. The maps must hold a policy by now.
    ///
    /// # Errors
    /// If the folder of pins cannot be read or written. What a single device refuses is reported.
    pub fn attach(&mut self, devices: &[Device]) -> Result<Vec<Attachment>, BpfError> {
        // Whoever unmounted it has taken our pins, not our links.
        self.pins.restore()?;
        let has_udp_ports = self
            .maps
            .image
            .slots
            .values()
            .any(|it| it.0 == config::guard::Protocol::Udp);
        let has_default_deny = !self.maps.image.inbound.uplinks.is_empty();
        if has_default_deny && matches!(self.conntrack, ConntrackLookup::NotTried) {
            self.conntrack = match self.link_conntrack() {
                Ok(()) => ConntrackLookup::Linked,
                Err(error) => ConntrackLookup::Unavailable(error),
            };
        }
        // The conntrack lookup recognises replies at no cost to outgoing packets.
        let has_lookup = matches!(self.conntrack, ConntrackLookup::Linked);
        let watches_egress = self.maps.image.has_answers && has_udp_ports && !has_lookup;
        let programs = Programs {
            tcx: self.ingress.tcx.handle(),
            xdp: self.ingress.xdp.handle(),
            out: watches_egress.then(|| self.egress.handle()),
        };
        let ethernet = ethernet_devices();
        let out = programs.out;
        let watches = out.is_some_and(|out| self.links.watch(devices, &ethernet, out));
        self.maps.know_sources(watches)?;
        let report = self.links.follow(devices, &ethernet, &programs)?;
        self.books.succeed()?;
        self.unsettled = true;
        Ok(report)
    }

    fn link_conntrack(&mut self) -> anyhow::Result<()> {
        let imports = ConntrackImports::find()?;
        self.ingress = self.code.load_ingress(Some(&imports))?;
        Ok(())
    }

    /// Why the programs leave unlisted UDP to nftables, if default deny has needed the conntrack lookup and it is missing.
    #[must_use]
    pub fn conntrack_error(&self) -> Option<String> {
        match &self.conntrack {
            ConntrackLookup::Unavailable(error) => Some(format!("{error:#}")),
            ConntrackLookup::NotTried | ConntrackLookup::Linked => None,
        }
    }

    /// Asks the kernel whether every link still runs our program on its device: a few system calls
    /// per device, for every second. [`Plane::attach`] mends what is reported.
    ///
    /// # Errors
    /// If the counters of an earlier process cannot be taken over.
    pub fn check(&mut self) -> Result<Vec<Detached>, BpfError> {
        if self.unsettled {
            self.books.settle()?;
            self.unsettled = false;
        }
        Ok(self.links.check())
    }

    /// The names of the devices on which [`Plane::attach`] has restored a link or filter since the last call, by index.
    /// That includes one that was detached after the last [`Plane::check`].
    pub fn take_repaired(&mut self) -> BTreeMap<u32, String> {
        self.links.take_repaired()
    }

    /// What has been counted, by this process and those before.
    ///
    /// # Errors
    /// If a map cannot be read.
    pub fn counters(&self) -> Result<Counters, BpfError> {
        self.books.read()
    }

    /// A descriptor that is readable when [`Plane::drain`] has something to hand over.
    ///
    /// # Errors
    /// If this process has too many files open.
    pub fn events(&self) -> std::io::Result<OwnedFd> {
        self.events.as_fd().try_clone_to_owned()
    }

    /// Hands over what is told of dropped packets.
    pub fn drain(&mut self, mut tell: impl FnMut(Event)) {
        while let Some(item) = self.events.next() {
            if let Some(event) = Event::from_bytes(&item) {
                tell(event);
            }
        }
    }

    /// Whether a program drops this frame, without a device: `BPF_PROG_TEST_RUN`. It counts. A
    /// frame for tcx must be sent to 00:00:00:00:00:00, the address of `lo`.
    ///
    /// # Errors
    /// If the kernel does not take the frame; it wants at least an Ethernet header.
    pub fn drops(&self, mode: Mode, frame: &[u8]) -> Result<bool, BpfError> {
        const TC_ACT_SHOT: u32 = 2;
        const XDP_DROP: u32 = 1;
        Ok(match mode {
            Mode::Tcx => self.ingress.tcx.run(frame)? == TC_ACT_SHOT,
            Mode::Xdp => self.ingress.xdp.run(frame)? == XDP_DROP,
        })
    }

    /// How large the programs are.
    #[must_use]
    pub fn sizes(&self) -> [ProgramSize; 3] {
        [&self.ingress.tcx, &self.ingress.xdp, &self.egress].map(|program| ProgramSize {
            name: program.name,
            instructions: program.info.instructions,
            verified: program.info.verified_instructions,
        })
    }
}

/// Ends all enforcement by BPF that was set up with this folder, and removes the folder.
///
/// # Errors
/// If something could not be removed.
pub fn teardown(pins: &Path) -> Result<(), BpfError> {
    attach::remove_filters()?;
    let pins = Pins::at(pins);
    // Whatever else a folder of that name holds is not ours.
    if !pins.is_bpffs() {
        return Ok(());
    }
    attach::remove_all(&pins)?;
    pins.remove()
}
