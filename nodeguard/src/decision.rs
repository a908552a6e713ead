//! Decision trees over a packet's addresses, protocol and port: what NetworkPolicies are compiled to.
//!
//! Their depth is fixed, so the number of lookups for a packet does not depend on the number of policies.

/// The rules for the pods of one node. The default denies everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trees {
    /// The inner nodes. Each refers only to earlier ones.
    pub switches: Vec<Switch>,
    /// For connections from the pods.
    pub egress: Decision,
    /// For connections to them.
    pub ingress: Decision,
}

/// A leaf or an inner node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Decision {
    /// The connection is allowed in this direction.
    Allow,
    /// Its packets are dropped.
    #[default]
    Deny,
    /// The switch with this index decides.
    Switch(usize),
}

/// One lookup.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Switch {
    /// What is looked up.
    pub key: Key,
    /// Sorted and disjoint.
    pub cases: Vec<Case>,
    /// For all other values.
    pub otherwise: Decision,
}

/// A range of values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Case {
    /// Its first value.
    pub first: u32,
    /// Its last value.
    pub last: u32,
    /// What applies to them.
    pub then: Decision,
}

/// A field of an IPv4 packet, after DNAT.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Key {
    /// The source address.
    Source,
    /// The destination address.
    Destination,
    /// The destination port of this IP protocol. No case matches another protocol.
    Port(u8),
}

impl Case {
    pub(crate) fn of(value: impl Into<u32>, then: Decision) -> Self {
        let first = value.into();
        Self {
            first,
            last: first,
            then,
        }
    }
}
