//! Classic tc, for kernels without tcx (before Linux 6.6).
//!
//! A filter belongs to its device, so it outlives the process without a pin. The next process
//! finds it by its name: a network namespace has one guard, as it has one nftables table.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::BorrowedFd;

use super::rtnetlink::{self, Chain, Filter, Slot};

const NAME: &str = "nodeguard";
/// The name where the guard also created the qdisc, and so removes it with the last filter.
const NAME_WITH_QDISC: &str = "nodeguard+clsact";
/// "ng" in ASCII: far from the small handles that others, such as Cilium, replace without looking.
const FIRST_HANDLE: u32 = 0x6e67_0001;

/// The filters that this process maintains.
#[derive(Default)]
pub(super) struct Filters {
    installed: BTreeMap<Chain, Installed>,
    /// The devices on which a filter of this process was missing or overtaken, by index.
    pub(super) repaired: BTreeMap<u32, String>,
}

struct Installed {
    device: String,
    program: u32,
    is_first: bool,
}

impl Installed {
    fn has_drifted(&self, filters: &[Filter]) -> bool {
        position(filters, self.program).map(|it| it == 0) != Some(self.is_first)
    }
}

impl Filters {
    /// Runs the program as early in the chain as possible, without a gap if it replaces another.
    /// Returns whether it is first.
    pub(super) fn ensure(
        &mut self,
        chain: Chain,
        device: &str,
        (program, id): (BorrowedFd<'_>, u32),
    ) -> io::Result<bool> {
        let mut filters = rtnetlink::filters(chain)?;
        let has_drifted = self
            .installed
            .get(&chain)
            .is_some_and(|it| it.has_drifted(&filters));
        let count = filters.iter().filter(|it| is_ours(it)).count();
        if position(&filters, id) != Some(0) || count > 1 {
            install(chain, &filters, program)?;
            filters = rtnetlink::filters(chain)?;
        }
        let is_first = position(&filters, id) == Some(0);
        let installed = Installed {
            device: device.to_owned(),
            program: id,
            is_first,
        };
        self.installed.insert(chain, installed);
        if has_drifted {
            self.repaired.insert(chain.0, device.to_owned());
        }
        Ok(is_first)
    }

    pub(super) fn contains(&self, chain: Chain) -> bool {
        self.installed.contains_key(&chain)
    }

    /// Index and name of each device whose filter is gone, or has lost or gained the first place.
    pub(super) fn drifted(&self) -> impl Iterator<Item = (u32, &str)> {
        self.installed.iter().filter_map(|(&chain, installed)| {
            let filters = rtnetlink::filters(chain).unwrap_or_default();
            installed
                .has_drifted(&filters)
                .then_some((chain.0, &*installed.device))
        })
    }

    /// Removes the guard's filters from all other chains, whichever process installed them.
    pub(super) fn retain(&mut self, keep: impl Fn(Chain) -> bool) -> io::Result<()> {
        self.installed.retain(|chain, _| keep(*chain));
        for (device, directions) in rtnetlink::qdiscs()? {
            let chains = directions.iter().map(|direction| (device, *direction));
            match chains.filter(|it| !keep(*it)).try_for_each(remove) {
                // Pods' devices disappear at any time.
                Err(error) if error.raw_os_error() == Some(libc::ENODEV) => {}
                result => result?,
            }
        }
        Ok(())
    }
}

fn install(chain: Chain, filters: &[Filter], program: BorrowedFd<'_>) -> io::Result<()> {
    let name = match ensure_qdisc(chain)? {
        true => NAME_WITH_QDISC,
        false => NAME,
    };
    let mut priority = 1;
    let slot = loop {
        let slot = front_slot(filters, priority);
        let is_shared = filters.iter().any(|it| it.slot.priority == priority);
        match rtnetlink::set_filter(chain, slot, name, program) {
            Ok(()) => break slot,
            // All filters of a priority must have the same kind and protocol.
            Err(error) if is_shared && error.raw_os_error() == Some(libc::EINVAL) => {
                priority = priority.checked_add(1).ok_or(error)?;
            }
            Err(error) => return Err(error),
        }
    };
    let mut old = filters.iter().filter(|it| is_ours(it) && it.slot != slot);
    old.try_for_each(|it| rtnetlink::delete_filter(chain, it.slot))
}

/// The slot that runs first at a priority: ours if that is in front, otherwise a new one.
fn front_slot(filters: &[Filter], priority: u16) -> Slot {
    let front = filters.iter().find(|it| it.slot.priority == priority);
    if let Some(ours) = front.filter(|it| is_ours(it)) {
        return ours.slot;
    }
    let mut handle = FIRST_HANDLE;
    while filters.iter().any(|it| it.slot.handle == handle) {
        handle += 1;
    }
    Slot { priority, handle }
}

/// Creates the qdisc if the device has none. Returns whether it is the guard's own.
fn ensure_qdisc((device, direction): Chain) -> io::Result<bool> {
    match rtnetlink::add_clsact(device) {
        Err(error) if error.raw_os_error() == Some(libc::EEXIST) => {}
        result => return result.map(|()| true),
    }
    let directions = rtnetlink::qdiscs()?.remove(&device).unwrap_or_default();
    if !directions.contains(&direction) {
        return Err(io::Error::other("the device's qdisc is not clsact"));
    }
    for direction in directions {
        let filters = rtnetlink::filters((device, *direction))?;
        if filters.iter().any(|it| it.name == NAME_WITH_QDISC) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn remove(chain: Chain) -> io::Result<()> {
    for filter in rtnetlink::filters(chain)?.into_iter().filter(is_ours) {
        rtnetlink::delete_filter(chain, filter.slot)?;
        if filter.name == NAME_WITH_QDISC {
            rtnetlink::delete_unused_clsact(chain.0)?;
        }
    }
    Ok(())
}

fn is_ours(filter: &Filter) -> bool {
    filter.name == NAME || filter.name == NAME_WITH_QDISC
}

fn position(filters: &[Filter], program: u32) -> Option<usize> {
    filters.iter().position(|it| it.program == Some(program))
}
