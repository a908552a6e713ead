//! Decision trees as netlink messages. Pure.

use config::pod_network::BRIDGE;
use config::ports::NODE_PORTS;

use super::TABLE;
use crate::decision::{Case, Decision, Key, Switch};
use crate::nft::attributes::Writer;
use crate::nft::elements::{key_type, name_key, part_len};
use crate::nft::expressions::{FIRST, Program};
use crate::nft::message::Batch;
use crate::nft::uapi::{chain, element, expression as nft, flag, message, rule, set, table};
use crate::ruleset::{Field, KeyPart};

pub(super) const BASE_RULES: usize = 4;
const BASE: &str = "forward";
/// The number of the base chain for NodePorts. No switch has it. An older release deletes a numbered chain that it does not use,
/// so a rollback leaves no stale rule.
pub(super) const NODE_PORT_CHAIN: usize = 0;
/// After kube-proxy's filters, which reject connections to a Service without endpoints, and before its SNAT.
const PRIORITY: i32 = 10;
/// A switch with up to this many cases gets a rule for each. The kernel finds a map's name by linear search.
const MAX_INLINE_CASES: usize = 3;
/// Keeps the list of elements below the 64 KiB of an attribute.
const CASES_PER_MESSAGE: usize = 500;

/// The name of a switch's chain and map.
fn name(number: usize) -> String {
    format!("s{number}")
}

pub(super) fn number(name: &str) -> Option<usize> {
    name.strip_prefix('s')?.parse().ok()
}

/// Creates the table, or takes it over. The kernel adds no base chain in the transaction that changes a table's owner.
pub(super) fn claim(flags: u32) -> Batch {
    let mut batch = Batch::new();
    push(&mut batch, message::NEWTABLE, flag::CREATE, |it| {
        it.number(table::FLAGS, flags)
    });
    batch
}

/// Adds those that are missing.
pub(super) fn base_chains(batch: &mut Batch) {
    for (name, number) in [
        (BASE, chain::FORWARD),
        (&name(NODE_PORT_CHAIN), chain::POSTROUTING),
    ] {
        push(batch, message::NEWCHAIN, flag::CREATE, |it| {
            it.text(chain::NAME, name);
            it.text(chain::TYPE, "filter");
            it.number(chain::POLICY, chain::POLICY_ACCEPT);
            it.nest(chain::HOOK, |hook| {
                hook.number(chain::HOOK_NUMBER, number);
                hook.raw(chain::HOOK_PRIORITY, &PRIORITY.to_be_bytes());
            });
        });
    }
}

pub(super) fn removal() -> Batch {
    let mut batch = Batch::new();
    push(&mut batch, message::NEWTABLE, flag::CREATE, |_| {});
    push(&mut batch, message::DELTABLE, 0, |_| {});
    batch
}

/// Packets between pods of one node pass this hook too, by `br_netfilter`. Those between a pod and its node do not.
pub(super) fn base_rules(batch: &mut Batch, [egress, ingress]: [Decision; 2]) {
    push(batch, message::DELRULE, 0, |it| it.text(rule::CHAIN, BASE));
    append(batch, BASE, |it| {
        it.ct_bit(nft::CT_STATE, nft::CT_ESTABLISHED | nft::CT_RELATED);
        decide(it, Decision::Allow, nft::JUMP);
    });
    for (device, root) in [(nft::META_IIFNAME, egress), (nft::META_OIFNAME, ingress)] {
        append(batch, BASE, |it| {
            it.meta(device, FIRST);
            it.equals(&name_key(BRIDGE.as_bytes()));
            if root != Decision::Allow {
                decide(it, root, nft::JUMP);
            }
        });
    }
    node_port_rule(batch, ingress);
}

/// The node's own connections to its NodePorts are not forwarded, and the relay of LoadBalancer Services opens them for any client.
fn node_port_rule(batch: &mut Batch, ingress: Decision) {
    let chain = name(NODE_PORT_CHAIN);
    push(batch, message::DELRULE, 0, |it| {
        it.text(rule::CHAIN, &chain)
    });
    append(batch, &chain, |it| {
        it.ct_bit(nft::CT_STATE, nft::CT_NEW);
        it.ct_bit(nft::CT_STATUS, nft::CT_DST_NAT);
        it.meta(nft::META_OIFNAME, FIRST);
        it.equals(&name_key(BRIDGE.as_bytes()));
        it.original_port();
        it.compare(nft::CMP_GTE, &NODE_PORTS.start().to_be_bytes());
        it.compare(nft::CMP_LTE, &NODE_PORTS.end().to_be_bytes());
        decide(it, ingress, nft::JUMP);
    });
}

pub(super) fn rule_count(switch: &Switch) -> usize {
    match switch.cases.len() {
        cases @ ..=MAX_INLINE_CASES => cases + 1,
        _ => 2,
    }
}

pub(super) fn switch(batch: &mut Batch, number: usize, switch: &Switch) {
    let name = name(number);
    let (field, part) = match switch.key {
        Key::Source => (Field::SourceV4, KeyPart::V4),
        Key::Destination => (Field::DestinationV4, KeyPart::V4),
        Key::Port(_) => (Field::DestinationPort, KeyPart::Port),
    };
    let load = |program: &mut Program<'_>| {
        if let Key::Port(protocol) = switch.key {
            program.load_all(&[Field::Protocol]);
            program.equals(&[protocol]);
        }
        program.load_all(&[field]);
    };
    push(batch, message::NEWCHAIN, flag::CREATE, |it| {
        it.text(chain::NAME, &name)
    });
    if switch.cases.len() > MAX_INLINE_CASES {
        map(batch, &name, part, &switch.cases);
        append(batch, &name, |it| {
            load(it);
            it.push("lookup", |data| {
                data.text(nft::LOOKUP_SET, &name);
                data.number(nft::LOOKUP_SREG, FIRST);
                data.number(nft::LOOKUP_DREG, 0);
            });
        });
    } else {
        for case in &switch.cases {
            append(batch, &name, |it| {
                load(it);
                if case.first == case.last {
                    it.equals(&bytes(part, case.first));
                } else {
                    it.compare(nft::CMP_GTE, &bytes(part, case.first));
                    it.compare(nft::CMP_LTE, &bytes(part, case.last));
                }
                decide(it, case.then, nft::GOTO);
            });
        }
    }
    append(batch, &name, |it| decide(it, switch.otherwise, nft::GOTO));
}

/// Two transactions, because older kernels count a deleted map's references to chains until it is committed.
pub(super) fn deletions(chains: &[usize], maps: &[usize]) -> [Batch; 2] {
    let (mut first, mut second) = (Batch::new(), Batch::new());
    for name in chains.iter().map(|it| name(*it)) {
        push(&mut first, message::DELRULE, 0, |it| {
            it.text(rule::CHAIN, &name)
        });
        push(&mut second, message::DELCHAIN, 0, |it| {
            it.text(chain::NAME, &name)
        });
    }
    for number in maps {
        push(&mut first, message::DELSET, 0, |it| {
            it.text(set::NAME, &name(*number))
        });
    }
    [first, second]
}

fn map(batch: &mut Batch, name: &str, part: KeyPart, cases: &[Case]) {
    let id = batch.last_sequence();
    push(batch, message::NEWSET, flag::CREATE, |it| {
        it.text(set::NAME, name);
        it.number(set::FLAGS, set::F_CONSTANT | set::F_INTERVAL | set::F_MAP);
        it.number(set::KEY_TYPE, key_type(&[part]));
        it.number(
            set::KEY_LEN,
            part_len(part).try_into().expect("a key has up to 4 bytes"),
        );
        it.number(set::DATA_TYPE, set::VERDICTS);
        it.number(set::ID, id);
    });
    for chunk in cases.chunks(CASES_PER_MESSAGE) {
        push(batch, message::NEWSETELEM, flag::CREATE, |it| {
            it.text(element::LIST_SET, name);
            it.nest(element::LIST_ELEMENTS, |list| {
                chunk.iter().for_each(|case| interval(list, part, case))
            });
        });
    }
}

/// An element for the first key, and one for the key after the last, if there is such a key.
fn interval(list: &mut Writer, part: KeyPart, case: &Case) {
    list.nest(element::ITEM, |item| {
        item.nest(element::KEY, |it| {
            it.raw(nft::VALUE, &bytes(part, case.first))
        });
        item.nest(element::DATA, |it| verdict(it, case.then, nft::GOTO));
    });
    if bytes(part, case.last) != bytes(part, u32::MAX) {
        list.nest(element::ITEM, |item| {
            item.number(element::FLAGS, element::F_INTERVAL_END);
            item.nest(element::KEY, |it| {
                it.raw(nft::VALUE, &bytes(part, case.last + 1))
            });
        });
    }
}

fn bytes(part: KeyPart, value: u32) -> Vec<u8> {
    value.to_be_bytes()[4 - part_len(part)..].to_vec()
}

fn decide(program: &mut Program<'_>, decision: Decision, transfer: u32) {
    program.push("immediate", |data| {
        data.number(nft::IMMEDIATE_DREG, 0);
        data.nest(nft::IMMEDIATE_DATA, |it| verdict(it, decision, transfer));
    });
}

/// `transfer` is how another chain is entered: `jump` from the base chain, so that `return` leads back there, and `goto` below it.
fn verdict(writer: &mut Writer, decision: Decision, transfer: u32) {
    writer.nest(nft::VERDICT, |it| match decision {
        Decision::Allow => it.number(nft::VERDICT_CODE, nft::RETURN),
        Decision::Deny => it.number(nft::VERDICT_CODE, nft::DROP),
        Decision::Switch(number) => {
            it.number(nft::VERDICT_CODE, transfer);
            it.text(nft::VERDICT_CHAIN, &name(number));
        }
    });
}

fn append(batch: &mut Batch, chain: &str, write: impl FnOnce(&mut Program<'_>)) {
    push(batch, message::NEWRULE, flag::CREATE | flag::APPEND, |it| {
        it.text(rule::CHAIN, chain);
        it.nest(rule::EXPRESSIONS, |list| write(&mut Program::new(list)));
    });
}

/// Every kind of message names its table in the same attribute.
fn push(batch: &mut Batch, kind: u8, flags: u16, fill: impl FnOnce(&mut Writer)) {
    batch.push(kind, flags, format!("table {TABLE}"), |it| {
        it.text(table::NAME, TABLE);
        fill(it);
    });
}
