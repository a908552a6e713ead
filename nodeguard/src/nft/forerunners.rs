//! What keeps an old table in force until a new one is.
//!
//! Of two chains with one priority the kernel asks the newer one first (`nf_hook_entries_grow`). So a packet can meet the new
//! chain before its rules count, be held up, and come to the old one when that is gone: nobody has judged it. Copies of the old
//! table's base chains that come before the new ones close this gap. They are made in a transaction of their own, and go with
//! the old table.

use super::message::Batch;
use super::netlink;
use super::seen::{SeenChain, SeenRule};
use super::uapi::{NESTED, chain, flag, message, rule};
use crate::ruleset::{NOTRACK, Ruleset, TABLE};

/// What the name of a copy ends with.
const SUFFIX: &str = "-before";

/// Chains of this type need connection tracking before them (-200), and the kernel refuses them elsewhere.
const EARLIEST_NAT: i32 = -199;

/// A copy that is to be made.
#[derive(Debug, PartialEq, Eq)]
struct Forerunner<'a> {
    of: &'a SeenChain,
    hook: u32,
    priority: i32,
}

/// Copies of the base chains that a new ruleset would overtake; `None` if there are none.
pub(super) fn forerunners(
    chains: &[SeenChain],
    rules: &[SeenRule],
    new: &Ruleset,
) -> Option<Batch> {
    let wanted = wanted(chains, new);
    let mut batch = Batch::new();
    for Forerunner { of, hook, priority } in &wanted {
        let name = format!("{}{SUFFIX}", of.name);
        let label = format!("chain {name}");
        batch.push(message::NEWCHAIN, flag::CREATE, label, |writer| {
            writer.text(chain::TABLE, TABLE);
            writer.text(chain::NAME, &name);
            writer.text(chain::TYPE, &of.kind);
            writer.number(chain::POLICY, of.policy.unwrap_or(chain::POLICY_ACCEPT));
            writer.nest(chain::HOOK, |it| {
                it.number(chain::HOOK_NUMBER, *hook);
                it.raw(chain::HOOK_PRIORITY, &priority.to_be_bytes());
            });
        });
        for judging in rules.iter().filter(|it| it.chain == of.name) {
            let label = format!("a rule of {name}");
            let flags = flag::CREATE | flag::APPEND;
            batch.push(message::NEWRULE, flags, label, |writer| {
                writer.text(rule::TABLE, TABLE);
                writer.text(rule::CHAIN, &name);
                writer.raw(rule::EXPRESSIONS | NESTED, &judging.as_written);
            });
        }
    }
    (!wanted.is_empty()).then_some(batch)
}

/// Takes them away again; `None` if there are none.
pub(super) fn dismissal(chains: &[SeenChain]) -> Option<Batch> {
    let copies = || chains.iter().filter(|it| it.name.ends_with(SUFFIX));
    let mut batch = Batch::new();
    for copy in copies() {
        let label = format!("chain {}", copy.name);
        // The kernel takes no chain away that has rules.
        netlink::flush(&mut batch, &copy.name);
        batch.push(message::DELCHAIN, 0, label, |writer| {
            writer.text(chain::TABLE, TABLE);
            writer.text(chain::NAME, &copy.name);
        });
    }
    copies().next().map(|_| batch)
}

fn wanted<'a>(chains: &'a [SeenChain], new: &Ruleset) -> Vec<Forerunner<'a>> {
    // Left behind by a process that has ended between the two transactions.
    let is_there = |name: &str| {
        chains
            .iter()
            .any(|it| it.name.strip_suffix(SUFFIX) == Some(name))
    };
    let forerunner = |of: &'a SeenChain| {
        let (hook, priority) = of.hook?;
        // A copy ahead of a `notrack` chain would run before connection tracking, and drop replies.
        let alike = new
            .chains
            .iter()
            .filter(|it| it.name.starts_with(NOTRACK) == of.name.starts_with(NOTRACK));
        let bases = alike.filter_map(|it| it.base);
        let overtaking = bases
            .map(netlink::hook_numbers)
            .filter(|(at, new)| *at == hook && *new <= priority);
        let first = overtaking.map(|(_, new)| new).min()?;
        let earliest = if of.kind == "nat" {
            EARLIEST_NAT
        } else {
            i32::MIN
        };
        Some(Forerunner {
            of,
            hook,
            priority: first.saturating_sub(1).max(earliest),
        })
    };
    let firsts = chains.iter().filter(|it| !it.name.ends_with(SUFFIX));
    firsts
        .filter(|it| !is_there(&it.name))
        .filter_map(forerunner)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::uapi::chain::{INPUT, PREROUTING};
    use super::*;
    use crate::compile::compile;
    use crate::policy::Policy;
    use crate::surroundings::Surroundings;
    use config::guard::Role;

    fn seen(name: &str, kind: &str, hook: Option<(u32, i32)>) -> SeenChain {
        SeenChain {
            name: name.to_owned(),
            kind: kind.to_owned(),
            hook,
            ..SeenChain::default()
        }
    }

    fn priorities(chains: &[SeenChain], role: Role) -> Vec<(&str, i32)> {
        let new = compile(
            &Policy::shut("acme", "n1", Some(role)),
            &Surroundings::default(),
        );
        let wanted = wanted(chains, &new);
        wanted
            .iter()
            .map(|it| (it.of.name.as_str(), it.priority))
            .collect()
    }

    #[test]
    fn copies_come_before_what_would_overtake_them() {
        let worker = [
            seen("prerouting", "filter", Some((PREROUTING, -190))),
            seen("input", "nat", Some((INPUT, 0))),
            seen("senders", "", None),
        ];
        assert_eq!(
            priorities(&worker, Role::Worker),
            [("prerouting", -191), ("input", -1)]
        );
        assert_eq!(
            priorities(&worker, Role::Master),
            [("prerouting", -451), ("input", -199)]
        );
        let master = [seen("prerouting", "filter", Some((PREROUTING, -450)))];
        assert_eq!(priorities(&master, Role::Worker), []);
    }

    #[test]
    fn copies_that_are_there_are_not_made_again() {
        let chains = ["prerouting", "prerouting-before"];
        let chains = chains.map(|name| seen(name, "filter", Some((PREROUTING, -190))));
        assert_eq!(priorities(&chains, Role::Worker), []);
    }
}
