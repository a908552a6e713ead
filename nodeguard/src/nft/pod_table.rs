//! The table that enforces NetworkPolicies. Each [`Switch`] is a chain that is never modified: an update adds the missing chains and
//! repoints the base chain in one transaction, and unused chains are deleted later, when no packet is still in them.

mod messages;

use std::collections::{HashMap, HashSet};

use super::channel::{Channel, Mode, Question};
use super::message::Batch;
use super::netlink::OWNED;
use super::reply::Object;
use super::seen::{SeenRule, SeenSet};
use super::socket::knows_persist;
use super::uapi::{family, message, rule};
use super::{NftError, Ownership, picture};
use crate::decision::{Decision, Switch, Trees};

/// Its name, in the family inet.
pub const TABLE: &str = "nodeguard-pods";

/// The table in the network namespace in which this was opened. It outlives the process.
#[derive(Debug)]
pub struct PodTable {
    owner: Channel,
    queries: Channel,
    flags: u32,
    /// The number of each chain in use. These switches refer to others by that number.
    chains: HashMap<Switch, usize>,
    roots: Option<[Decision; 2]>,
    next_number: usize,
    checked_generation: Option<u32>,
}

impl PodTable {
    /// Changes nothing yet.
    ///
    /// # Errors
    /// Without `CAP_NET_ADMIN`, or without nftables in the kernel.
    pub fn open(ownership: Ownership) -> Result<Self, NftError> {
        let (owner, mut queries) = (Channel::open()?, Channel::open()?);
        let is_owned = ownership == Ownership::IfPersistent && knows_persist(&mut queries)?;
        Ok(Self {
            owner,
            queries,
            flags: if is_owned { OWNED } else { 0 },
            chains: HashMap::new(),
            roots: None,
            next_number: 0,
            checked_generation: None,
        })
    }

    /// Activates these rules atomically.
    ///
    /// # Errors
    /// If the kernel rejects them. The previous rules stay active.
    pub fn apply(&mut self, trees: &Trees) -> Result<(), NftError> {
        let (mut batch, previous) = (Batch::new(), self.roots.take());
        if previous.is_none() {
            self.commit(&messages::claim(self.flags))?;
            self.chains.clear();
            self.next_number = self
                .listed_chains()?
                .into_iter()
                .max()
                .map_or(0, |it| it + 1);
            messages::base_chains(&mut batch);
        }
        let (mut chains, mut numbers) = (HashMap::new(), Vec::new());
        for switch in &trees.switches {
            let mut switch = switch.clone();
            for decision in switch
                .cases
                .iter_mut()
                .map(|it| &mut it.then)
                .chain([&mut switch.otherwise])
            {
                *decision = renumbered(*decision, &numbers);
            }
            let number = self.chains.get(&switch).copied().unwrap_or_else(|| {
                self.next_number += 1;
                messages::switch(&mut batch, self.next_number, &switch);
                self.next_number
            });
            numbers.push(number);
            chains.insert(switch, number);
        }
        let roots = [trees.egress, trees.ingress].map(|it| renumbered(it, &numbers));
        if previous != Some(roots) {
            messages::base_rules(&mut batch, roots);
        }
        self.commit(&batch)?;
        (self.chains, self.roots) = (chains, Some(roots));
        Ok(())
    }

    /// Whether the applied rules are still there. If not, the next [`PodTable::apply`] writes all of them.
    ///
    /// # Errors
    /// If the kernel does not list them.
    pub fn is_intact(&mut self) -> Result<bool, NftError> {
        let generation = Some(picture::generation(&mut self.queries)?);
        if self.flags != OWNED && self.checked_generation != generation {
            let (used, mut found) = (self.used(), 0);
            let is_consistent = self.dump(message::GETRULE, |it| {
                found += usize::from(
                    messages::number(&SeenRule::read(it)?.chain)
                        .is_none_or(|it| used.contains(&it)),
                );
                Ok(())
            })?;
            if is_consistent {
                let expected = messages::BASE_RULES
                    + self.chains.keys().map(messages::rule_count).sum::<usize>();
                self.roots = self.roots.filter(|_| found == expected);
                self.checked_generation = generation;
            }
        }
        Ok(self.roots.is_some())
    }

    /// Deletes the chains and maps that are no longer used.
    ///
    /// # Errors
    /// If the kernel refuses. They do no harm then.
    pub fn collect_garbage(&mut self) -> Result<(), NftError> {
        if self.roots.is_none() {
            return Ok(());
        }
        let (used, mut chains, mut maps) = (self.used(), self.listed_chains()?, Vec::new());
        chains.retain(|it| !used.contains(it));
        self.dump(message::GETSET, |it| {
            maps.extend(messages::number(&SeenSet::read(it)?.name).filter(|it| !used.contains(it)));
            Ok(())
        })?;
        messages::deletions(&chains, &maps)
            .iter()
            .try_for_each(|it| self.commit(it))
    }

    /// Deletes the table, if it exists.
    ///
    /// # Errors
    /// If a running process owns it.
    pub fn remove(mut self) -> Result<(), NftError> {
        self.commit(&messages::removal())
    }

    fn commit(&mut self, batch: &Batch) -> Result<(), NftError> {
        match batch.last_sequence() {
            0 => Ok(()),
            _ => self.owner.transact(batch, Mode::Commit),
        }
    }

    fn used(&self) -> HashSet<usize> {
        self.chains
            .values()
            .copied()
            .chain([messages::NODE_PORT_CHAIN])
            .collect()
    }

    fn listed_chains(&mut self) -> Result<Vec<usize>, NftError> {
        let all = picture::all_chains(&mut self.queries)?.into_iter();
        Ok(all
            .filter(|(_, it)| it.table == TABLE)
            .filter_map(|(_, it)| messages::number(&it.name))
            .collect())
    }

    /// Lists rules or sets, which name their table in the same attribute.
    fn dump(
        &mut self,
        kind: u8,
        each: impl FnMut(&Object<'_>) -> Result<(), NftError>,
    ) -> Result<bool, NftError> {
        let question = Question {
            kind,
            family: family::INET,
            dump: true,
            what: TABLE,
            fill: &|it| it.text(rule::TABLE, TABLE),
        };
        self.queries.ask(&question, each)
    }
}

fn renumbered(decision: Decision, numbers: &[usize]) -> Decision {
    match decision {
        Decision::Switch(index) => Decision::Switch(numbers[index]),
        leaf => leaf,
    }
}
