//! The BPF plane as the guard uses it: wanted or not, there or not, and never the cause of an end.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use config::guard::{BpfMode, DevicePattern, GuardConfig, Interface};
use config::net::IpRange;

use crate::bpf::{self, Attachment, BpfError, Counters, Mode, Plane, Refusal, State, Tables};
use crate::devices::{Devices, Make, Nature};
use crate::policy::Policy;
use crate::status::DeviceStatus;

use super::events::EventLog;

/// Why a device has tcx although XDP was asked for, as far as the device itself says so.
const BOND: &str = "XDP would prevent adding devices to the bond";
const VETH: &str = "XDP would cost a pod most of its throughput";

/// Why a device has no BPF that somebody wanted there.
const BRIDGED: &str = "a bridge or bridge port: nftables filters there before BPF would";

/// What a kernel without the conntrack lookup costs.
const UDP_IN_NFTABLES: &str = "BPF leaves unlisted UDP to nftables, which drops it more slowly";

/// The plane, or why there is none.
pub(super) struct FastPlane {
    pins: PathBuf,
    mode: BpfMode,
    interfaces: Vec<Interface>,
    internal: Vec<DevicePattern>,
    loaded: Loaded,
    /// What the last update said, if it failed.
    not_updated: Option<String>,
    /// What the last attempt to attach said, if it failed as a whole.
    not_attached: Option<String>,
    attachments: Vec<Attachment>,
    /// Devices that do better without XDP, and why.
    spared: BTreeMap<u32, &'static str>,
    /// Where the cluster's pods are.
    pods: Vec<IpRange>,
}

enum Loaded {
    NotWanted,
    Missing(String),
    Plane(Box<Plane>),
}

impl FastPlane {
    /// Loads the programs, if any device is to have them.
    pub(super) fn load(config: &GuardConfig) -> Self {
        let mut fast = Self {
            pins: config.runtime.join("bpf"),
            mode: BpfMode::Off,
            interfaces: Vec::new(),
            internal: Vec::new(),
            loaded: Loaded::NotWanted,
            not_updated: None,
            not_attached: None,
            attachments: Vec::new(),
            spared: BTreeMap::new(),
            pods: Vec::new(),
        };
        fast.configure(config);
        fast
    }

    /// Takes over which devices are to have it. What is no longer wanted goes.
    pub(super) fn configure(&mut self, config: &GuardConfig) {
        self.mode = config.bpf;
        self.interfaces.clone_from(&config.interfaces);
        self.internal = internal_devices(config).to_vec();
        self.pods.clone_from(&config.pods.ranges);
        let modes = self.interfaces.iter().map(|it| it.bpf.unwrap_or(self.mode));
        let is_wanted = if self.interfaces.is_empty() {
            self.mode != BpfMode::Off
        } else {
            modes.into_iter().any(|mode| mode != BpfMode::Off)
        };
        match (&self.loaded, is_wanted) {
            (Loaded::Plane(_), true) => {}
            (_, true) => match Plane::load(&self.pins) {
                Ok(plane) => self.loaded = Loaded::Plane(Box::new(plane)),
                Err(error) => {
                    let error = full(&error);
                    tracing::error!(error, "BPF plane unavailable: only nftables is enforcing");
                    // What an earlier daemon left would go on enforcing its last policy.
                    self.remove();
                    self.loaded = Loaded::Missing(error);
                }
            },
            (_, false) => {
                self.loaded = Loaded::NotWanted;
                self.remove();
            }
        }
    }

    fn remove(&mut self) {
        self.attachments.clear();
        if let Err(error) = bpf::teardown(&self.pins) {
            let error = full(&error);
            tracing::error!(error, "cannot remove the remains of the BPF plane");
        }
    }

    /// The first tables of a plane that nothing is attached to yet.
    pub(super) fn start(&mut self, tables: &Tables) {
        self.tighten(tables);
    }

    /// Before nftables changes: lets through what it will let through.
    pub(super) fn loosen(&mut self, tables: &Tables) {
        self.update(|plane| plane.loosen(tables));
    }

    /// After nftables has changed: drops what it drops.
    pub(super) fn tighten(&mut self, tables: &Tables) {
        self.update(|plane| plane.tighten(tables));
    }

    fn update<T>(&mut self, change: impl FnOnce(&mut Plane) -> Result<T, BpfError>) {
        let Loaded::Plane(plane) = &mut self.loaded else {
            return;
        };
        let failed = change(plane).err().map(|error| full(&error));
        // It is tried again at every look; said once.
        if failed.is_some() && failed != self.not_updated {
            tracing::error!(
                error = failed,
                "cannot update the BPF plane: only nftables is enforcing"
            );
        }
        self.not_updated = failed;
    }

    /// Whether it could not follow the last change, and may be behind nftables.
    pub(super) fn is_behind(&self) -> bool {
        self.not_updated.is_some()
    }

    /// Whether it was asked for and could not be loaded.
    pub(super) fn is_missing(&self) -> bool {
        matches!(self.loaded, Loaded::Missing(_))
    }

    /// Attaches to the devices that are to have it, detaches from all others.
    pub(super) fn attach(&mut self, devices: &Devices) {
        self.spared = self.spared(devices);
        let wanted = self.wanted(devices);
        let Loaded::Plane(plane) = &mut self.loaded else {
            return;
        };
        let was_reported = plane.conntrack_error().is_some();
        let result = plane.attach(&wanted);
        if let Some(error) = plane.conntrack_error().filter(|_| !was_reported) {
            tracing::warn!(error, "{UDP_IN_NFTABLES}");
        }
        match result {
            Ok(attachments) => {
                for new in &attachments {
                    let before = self.attachments.iter().find(|old| old.index == new.index);
                    if before.is_none_or(|old| outcome(old) != outcome(new)) {
                        let (mode, problem) = outcome(new);
                        tracing::info!(device = new.name, mode, problem, "BPF attachment changed");
                    }
                }
                self.attachments = attachments;
                self.not_attached = None;
            }
            Err(error) => {
                let failed = Some(full(&error));
                if failed != self.not_attached {
                    tracing::error!(error = failed, "cannot attach BPF");
                }
                self.not_attached = failed;
            }
        }
    }

    /// Devices on which XDP would cost more than it saves.
    fn spared(&self, devices: &Devices) -> BTreeMap<u32, &'static str> {
        // A cable that the node itself is reached by is no pod's.
        let is_of_node = |index: &u32| {
            devices.homes.iter().any(|(address, home)| {
                let is_local = matches!(address, IpAddr::V6(it) if it.is_unicast_link_local())
                    || matches!(address, IpAddr::V4(it) if it.is_link_local());
                home == index && !is_local && !self.pods.iter().any(|pods| pods.contains(*address))
            })
        };
        let links = devices.links.iter();
        links
            .filter_map(|(index, device)| match device.make {
                Make::Bond => Some((*index, BOND)),
                Make::Veth if !is_of_node(index) => Some((*index, VETH)),
                _ => None,
            })
            .collect()
    }

    fn wanted(&self, devices: &Devices) -> Vec<bpf::Device> {
        let links = devices.links.iter();
        links
            .filter(|(_, device)| device.nature == Nature::Ethernet)
            .filter_map(|(index, device)| {
                let mode = match self.mode_of(&device.name) {
                    BpfMode::Off => return None,
                    BpfMode::Tcx => Mode::Tcx,
                    BpfMode::Xdp if self.spared.contains_key(index) => Mode::Tcx,
                    BpfMode::Xdp => Mode::Xdp,
                };
                Some(bpf::Device {
                    index: *index,
                    name: device.name.clone(),
                    mode,
                })
            })
            .collect()
    }

    /// What the file says of a device.
    fn mode_of(&self, name: &str) -> BpfMode {
        let named = self.interfaces.iter().find(|it| it.name == name);
        match (named, self.interfaces.is_empty()) {
            (Some(it), _) => it.bpf.unwrap_or(self.mode),
            (None, true) if self.internal.iter().any(|it| it.matches(name)) => BpfMode::Off,
            (None, true) => self.mode,
            (None, false) => BpfMode::Off,
        }
    }

    /// Attaches anew what somebody detached; the names of those devices.
    pub(super) fn mend(&mut self, devices: &Devices) -> Vec<String> {
        let Loaded::Plane(plane) = &mut self.loaded else {
            return Vec::new();
        };
        let detached = match plane.check() {
            Ok(detached) => detached,
            Err(error) => {
                tracing::error!(error = full(&error), "cannot query the BPF plane");
                return Vec::new();
            }
        };
        if !detached.is_empty() {
            self.attach(devices);
        }
        let Loaded::Plane(plane) = &mut self.loaded else {
            return Vec::new();
        };
        // Every attachment repairs what it finds, also one that was made for a new device or policy.
        let mut affected = plane.take_repaired();
        affected.extend(detached.into_iter().map(|it| (it.index, it.name)));
        affected
            .into_iter()
            // A device that went took its link along; nobody did that to us. Word of it may still be on its way.
            .filter(|(index, _)| devices.links.contains_key(index) && !is_gone(*index))
            .map(|(_, name)| name)
            .collect()
    }

    pub(super) fn counters(&self) -> Option<Counters> {
        let Loaded::Plane(plane) = &self.loaded else {
            return None;
        };
        plane
            .counters()
            .inspect_err(|error| {
                tracing::error!(error = full(error), "cannot read the BPF counters")
            })
            .ok()
    }

    pub(super) fn log_events(&mut self, log: &mut EventLog, policy: &Policy) {
        if let Loaded::Plane(plane) = &mut self.loaded {
            plane.drain(|event| log.add(&event, policy));
        }
    }

    pub(super) fn is_loaded(&self) -> bool {
        matches!(self.loaded, Loaded::Plane(_)) && self.problem().is_none()
    }

    /// Why it does not do what was asked of it.
    pub(super) fn problem(&self) -> Option<String> {
        match &self.loaded {
            Loaded::Missing(why) => Some(why.clone()),
            _ => self.not_updated.clone().or(self.not_attached.clone()),
        }
    }

    /// How BPF on a device differs from what its configuration suggests, where that is no fault.
    fn note(&self, index: u32, name: &str, attached: &str) -> Option<String> {
        let Loaded::Plane(plane) = &self.loaded else {
            return None;
        };
        let spared = self.spared.get(&index);
        let spared = spared.filter(|_| self.mode_of(name) == BpfMode::Xdp);
        let notes = [
            spared.map(|why| format!("using {attached}: {why}")),
            plane
                .conntrack_error()
                .map(|why| format!("{UDP_IN_NFTABLES}: {why}")),
        ];
        let notes = Vec::from_iter(notes.into_iter().flatten());
        (attached != "off" && !notes.is_empty()).then(|| notes.join("; "))
    }

    /// Every device and what came of it, those that are named and not there included.
    pub(super) fn devices(&self, devices: &Devices) -> Vec<DeviceStatus> {
        let status = |(index, device): (&u32, &crate::devices::Device)| {
            let attachment = self.attachments.iter().find(|it| it.index == *index);
            let is_named = self.interfaces.iter().any(|it| it.name == device.name);
            let (attached, problem) = match (attachment, device.nature) {
                (Some(attachment), _) => outcome(attachment),
                // Nobody misses it there who has not asked for it.
                (None, Nature::Bridge | Nature::BridgePort) if is_named => {
                    ("off", Some(BRIDGED.to_owned()))
                }
                (None, Nature::NotEthernet) if is_named => {
                    ("off", Some(Refusal::NotEthernet.to_string()))
                }
                (None, _) => ("off", None),
            };
            DeviceStatus {
                name: device.name.clone(),
                attached: attached.to_owned(),
                problem,
                note: self.note(*index, &device.name, attached),
            }
        };
        let mut all: Vec<DeviceStatus> = devices.links.iter().map(status).collect();
        for named in &self.interfaces {
            if !devices.links.values().any(|it| it.name == named.name) {
                all.push(DeviceStatus {
                    name: named.name.clone(),
                    attached: "off".to_owned(),
                    problem: Some(Refusal::Gone.to_string()),
                    note: None,
                });
            }
        }
        all
    }
}

/// They get no BPF unless `interfaces` names them: it would only add to the cost of the pods' own traffic.
pub(super) fn internal_devices(config: &GuardConfig) -> &[DevicePattern] {
    config
        .inbound
        .as_ref()
        .map_or(&[], |it| &it.internal_devices)
}

/// Whether the kernel knows a device no more.
fn is_gone(index: u32) -> bool {
    Devices::list().is_ok_and(|now| !now.links.contains_key(&index))
}

/// How a device is guarded, and why not as asked for.
fn outcome(attachment: &Attachment) -> (&'static str, Option<String>) {
    match &attachment.state {
        State::Attached(Mode::Tcx) => ("tcx", None),
        State::Attached(Mode::Xdp) => ("xdp", None),
        State::Fallback(why) => ("tcx", Some(format!("XDP unavailable: {why}"))),
        State::Classic(problem) => ("tc", problem.clone()),
        State::Refused(why) => ("off", Some(why.to_string())),
    }
}

/// An error with its causes in one line.
fn full(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}
