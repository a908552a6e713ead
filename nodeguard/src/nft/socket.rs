//! The kernel's end of a ruleset: puts it there, keeps others away from it, looks after it.

use std::io;

use super::NftError;
use super::channel::{Channel, Mode};
use super::conntrack::{self, Fault, Flow};
use super::counts::{self, Counts};
use super::drift::Integrity;
use super::forerunners::{dismissal, forerunners};
use super::message::Batch;
use super::netlink::{self, Flags, OWNED};
use super::picture::{self, Picture};
use super::told;
use super::uapi::table;
use crate::ruleset::{Datum, Ruleset};

/// Changes of elements beyond which a new table is cheaper. It costs the counters, so that an
/// ordinary cluster never comes here.
const MOST_ELEMENTS: usize = 2_000;

/// Whether the table is to be protected from others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ownership {
    /// If the kernel can keep the table when its owner goes (`NFT_TABLE_F_OWNER` together with
    /// `NFT_TABLE_F_PERSIST`, Linux 6.9). An owner without that is never asked for: the end of the
    /// process would be the end of the table.
    IfPersistent,
    /// Never, as on an older kernel.
    Never,
}

/// What an update came down to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Done {
    /// Nothing differed.
    Nothing,
    /// Elements were added and removed; counters go on counting.
    Elements {
        /// How many came.
        added: usize,
        /// How many went.
        removed: usize,
    },
    /// The table was replaced; counters begin at zero.
    Replaced,
}

/// Our table in the network namespace in which this was opened. To be used by threads of that
/// namespace: a socket that fails is opened anew.
#[derive(Debug)]
pub struct Nft {
    /// What owns the table, by its port: this very socket must stay open.
    owner: Channel,
    /// What asks. May be replaced.
    queries: Channel,
    flags: Flags,
    /// The generation at which the table was found to be as meant.
    intact_at: Option<u32>,
    /// The generation up to which nobody else has changed the table since it was written or read whole.
    untouched_at: Option<u32>,
    /// Whether [`Nft::sweep_flows`] is due: at the start, and after each change of the table.
    needs_sweep: bool,
}

impl Nft {
    /// Opens the way to nftables, with [`Ownership::IfPersistent`]. Changes nothing.
    ///
    /// # Errors
    /// Without `CAP_NET_ADMIN`, or without nftables in the kernel.
    pub fn open() -> Result<Self, NftError> {
        Self::open_with(Ownership::IfPersistent)
    }

    /// Like [`Nft::open`].
    ///
    /// # Errors
    /// As there.
    pub fn open_with(ownership: Ownership) -> Result<Self, NftError> {
        let (owner, mut queries) = (Channel::open()?, Channel::open()?);
        picture::generation(&mut queries)?;
        let flags = match ownership {
            Ownership::IfPersistent if knows_persist(&mut queries)? => Flags::OwnedAndPersistent,
            _ => Flags::None,
        };
        Ok(Self {
            owner,
            queries,
            flags,
            intact_at: None,
            untouched_at: None,
            needs_sweep: true,
        })
    }

    /// Whether the table is or will be ours alone.
    #[must_use]
    pub fn is_exclusive(&self) -> bool {
        self.flags == Flags::OwnedAndPersistent
    }

    /// Puts a ruleset in the place of whatever is there under our table's name: each packet meets
    /// all of the old or all of the new. Counters begin at zero.
    ///
    /// # Errors
    /// [`NftError::OwnedByAnother`] and [`NftError::Refused`]; an existing table is unchanged then. A node without one gets
    /// [`Ruleset::filters_only`], so that a missing kernel module does not leave it open.
    pub fn replace(&mut self, ruleset: &Ruleset) -> Result<(), NftError> {
        if let Err(error) = self.supersede(ruleset) {
            if self.is_there().is_ok_and(|it| !it)
                && self.supersede(&ruleset.filters_only()).is_ok()
            {
                tracing::error!(
                    "only the filter rules are active: the kernel needs nftables NAT, conntrack labels and socket lookups"
                );
            }
            return Err(error);
        }
        if self.is_exclusive() && !self.protects()? {
            tracing::warn!("the kernel accepts table ownership but does not enforce it");
            self.flags = Flags::None;
            self.supersede(ruleset)?;
        }
        Ok(())
    }

    fn supersede(&mut self, ruleset: &Ruleset) -> Result<(), NftError> {
        // Without them a packet may slip through. Without the new ruleset many would.
        if let Err(error) = self.send_forerunners(ruleset) {
            tracing::debug!(%error, "replacing the old table without temporary copies of its first chains");
        }
        let batch = netlink::replacement(ruleset, self.flags);
        // Whatever others have done before is replaced.
        let before = self
            .untouched_at
            .replace(picture::generation(&mut self.queries)?);
        let replaced = self.commit(&batch);
        if replaced.is_err() {
            self.untouched_at = before;
        }
        if replaced.is_err()
            && let Ok((chains, _)) = picture::judgement(&mut self.queries)
            && let Some(batch) = dismissal(&chains)
            && let Err(error) = self.commit(&batch)
        {
            tracing::debug!(%error, "cannot remove the temporary copies of the table's first chains");
        }
        replaced
    }

    fn send_forerunners(&mut self, ruleset: &Ruleset) -> Result<(), NftError> {
        let (chains, rules) = picture::judgement(&mut self.queries)?;
        match forerunners(&chains, &rules, ruleset) {
            Some(batch) => self.commit(&batch),
            None => Ok(()),
        }
    }

    /// Turns the ruleset that is there into another one, in one transaction. If just elements of
    /// sets differ, just they are added and removed. If the kernel refuses that, for example
    /// because somebody has changed the table, it is replaced.
    ///
    /// # Errors
    /// As [`Nft::replace`].
    pub fn update(&mut self, from: &Ruleset, to: &Ruleset) -> Result<Done, NftError> {
        if let Some(difference) = netlink::difference(from, to) {
            let (added, removed) = (difference.added, difference.removed);
            if (added, removed) == (0, 0) && from.chains == to.chains {
                return Ok(Done::Nothing);
            }
            if added + removed > MOST_ELEMENTS {
                return self.replace(to).map(|()| Done::Replaced);
            }
            match self.commit(&difference.batch) {
                Ok(()) => return Ok(Done::Elements { added, removed }),
                Err(NftError::Refused { object, error, .. }) => {
                    tracing::warn!(%object, %error, "incremental update rejected: replacing the whole table");
                }
                Err(error) => return Err(error),
            }
        }
        self.replace(to).map(|()| Done::Replaced)
    }

    /// Makes a table ours that a process before us left behind, without touching what is in it;
    /// [`Nft::check`] then tells what that is. `false` if there is none of that kind: no table, or
    /// one that is open to everybody and that only [`Nft::replace`] makes ours.
    ///
    /// # Errors
    /// [`NftError::OwnedByAnother`].
    pub fn claim(&mut self) -> Result<bool, NftError> {
        if !self.is_exclusive() {
            return Ok(false);
        }
        let Some(table) = picture::our_table(&mut self.queries)? else {
            return Ok(false);
        };
        match table.owner {
            Some(port) if port == self.owner.port() => Ok(true),
            Some(port) => Err(NftError::OwnedByAnother { port }),
            None if table.flags & table::F_PERSIST == 0 => Ok(false),
            None => self.commit(&netlink::claim()).map(|()| true),
        }
    }

    /// Takes the table away, also one that a process before us left behind.
    ///
    /// # Errors
    /// [`NftError::OwnedByAnother`].
    pub fn remove(&mut self) -> Result<(), NftError> {
        self.commit(&netlink::removal())
    }

    /// Whether the table is what it was made to be by the last [`Nft::replace`] or
    /// [`Nft::update`]. Costs one question if nothing at all has changed in nftables since the
    /// last look, and else the reading of the table. The kernel takes quadratic time to list a set, so large ones are read only if
    /// somebody else may have changed them.
    ///
    /// # Errors
    /// If the kernel cannot be asked.
    pub fn check(&mut self, ruleset: &Ruleset) -> Result<Integrity, NftError> {
        let generation = picture::generation(&mut self.queries)?;
        if self.intact_at == Some(generation) {
            return Ok(Integrity::Intact);
        }
        self.intact_at = None;
        let is_untouched = self.is_untouched(generation);
        let large = ruleset
            .sets
            .iter()
            .filter(|it| is_untouched && it.elements.len() > MOST_ELEMENTS);
        let picture = Picture::take(&mut self.queries, &Vec::from_iter(large.map(|it| it.name)))?;
        // Another program may have written between the two questions.
        if is_untouched && !self.is_untouched(picture.generation) {
            return self.check(ruleset);
        }
        let owner = self.is_exclusive().then(|| self.owner.port());
        match (Integrity::of(ruleset, &picture, owner), picture.steady) {
            (Integrity::Intact, steady) => {
                self.intact_at = steady.then_some(picture.generation);
                self.untouched_at = self.intact_at.or(self.untouched_at);
                Ok(Integrity::Intact)
            }
            (drifted, true) => Ok(drifted),
            // Possibly two halves that are both right.
            (_, false) => Err(NftError::Unsteady),
        }
    }

    /// Whether there is a table of our name, whatever is in it.
    ///
    /// # Errors
    /// If the kernel cannot be asked.
    pub fn is_there(&mut self) -> Result<bool, NftError> {
        Ok(picture::our_table(&mut self.queries)?.is_some())
    }

    /// Like [`Nft::check`], for a table that need not be ours: whoever may have made it, and
    /// whoever owns it now.
    ///
    /// # Errors
    /// If the kernel cannot be asked.
    pub fn look(&mut self, ruleset: &Ruleset) -> Result<Integrity, NftError> {
        let mut picture = Picture::take(&mut self.queries, &[])?;
        if let Some(table) = &mut picture.table {
            (table.owner, table.flags) = (None, 0);
        }
        Ok(Integrity::of(ruleset, &picture, None))
    }

    /// What the counters of a ruleset have counted.
    ///
    /// # Errors
    /// If the kernel cannot be asked, or if a counter is gone.
    pub fn counts(&mut self, ruleset: &Ruleset) -> Result<Counts, NftError> {
        counts::read(&mut self.queries, ruleset)
    }

    /// What rules have remembered of the packets that they dropped: the name of the set, and the element.
    ///
    /// # Errors
    /// If the kernel cannot be asked.
    pub fn told(&mut self, ruleset: &Ruleset) -> Result<Vec<(&'static str, Vec<Datum>)>, NftError> {
        told::read(&mut self.queries, ruleset)
    }

    /// Corrects faulty flows and clears the guard's label, once after each change of the table. That includes the current label,
    /// which a flow may have got during a transaction or while the table was tampered with.
    ///
    /// # Errors
    /// If the kernel does not list or update its flows. The next call tries again.
    pub fn sweep_flows(&mut self, fault: impl Fn(Flow) -> Option<Fault>) -> Result<(), NftError> {
        if self.needs_sweep {
            self.needs_sweep = conntrack::sweep(&mut self.queries, fault)?;
        }
        Ok(())
    }

    fn commit(&mut self, batch: &Batch) -> Result<(), NftError> {
        self.needs_sweep = true;
        self.intact_at = None;
        let before = picture::generation(&mut self.queries)?;
        let result = self.owner.transact(batch, Mode::Commit);
        // Each transaction counts one generation, so a later one shows that another program has written too.
        if result.is_ok() && self.is_untouched(before) {
            self.untouched_at = Some(before.wrapping_add(1));
        }
        if let Err(NftError::Refused { error, .. }) = &result
            && is_not_permitted(error)
            && let Some(seen) = picture::our_table(&mut self.queries)?
            && let Some(port) = seen.owner
            && port != self.owner.port()
        {
            return Err(NftError::OwnedByAnother { port });
        }
        result
    }

    /// Whether nobody else can have changed the table up to this generation.
    fn is_untouched(&self, generation: u32) -> bool {
        self.untouched_at
            .is_some_and(|it| it == generation || self.is_exclusive())
    }

    /// Whether the table is ours in effect: another socket of ours, which to the kernel is a
    /// stranger, may not change it.
    fn protects(&mut self) -> Result<bool, NftError> {
        let seen = picture::our_table(&mut self.queries)?.unwrap_or_default();
        if seen.flags != OWNED || seen.owner != Some(self.owner.port()) {
            return Ok(false);
        }
        match self.queries.transact(&netlink::intrusion(), Mode::Rehearse) {
            Err(NftError::Refused { error, .. }) => Ok(is_not_permitted(&error)),
            Ok(()) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Whether the kernel takes both flags. Kernels refuse flags that they do not know.
pub(super) fn knows_persist(channel: &mut Channel) -> Result<bool, NftError> {
    match channel.transact(&netlink::probe(), Mode::Rehearse) {
        Ok(()) => Ok(true),
        Err(NftError::Refused { error, .. })
            if matches!(error.raw_os_error(), Some(libc::EOPNOTSUPP | libc::EINVAL)) =>
        {
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

fn is_not_permitted(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EPERM)
}
