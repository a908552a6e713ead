//! The ruleset as a value: what nftables is to hold, before anybody says how it is written down.
//!
//! [`crate::compile`] makes it from a policy; netlink bytes, text and JSON ([`crate::nft`]) are
//! views of it. It knows just the few expressions that the guard needs.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use config::guard::{DevicePattern, IpProtocol, Protocol};
use config::net::IpRange;

/// Name of the guard's table, of family inet.
pub const TABLE: &str = "nodeguard";

/// What the names of chains, rules and sets begin with that only exempt packets from connection tracking.
pub const NOTRACK: &str = "notrack";

/// Everything in the guard's table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ruleset {
    /// Named counters, for drops that no set counts.
    pub counters: Vec<&'static str>,
    /// Sets, in the order in which they are made.
    pub sets: Vec<Set>,
    /// Chains; one that is gone to stands before the chains that go to it.
    pub chains: Vec<Chain>,
}

/// A named set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Set {
    /// Its name in the table.
    pub name: &'static str,
    /// What an element consists of; more than one part is a concatenation.
    pub key: Vec<KeyPart>,
    /// Whether elements are ranges (an interval set) or values (a hash).
    pub interval: bool,
    /// Whether each element counts the packets that matched it.
    pub counted: bool,
    /// Whether rules add elements themselves, each for a while; then it is made without any.
    pub memory: Option<Memory>,
    /// Its elements, sorted, none twice, ranges without overlap.
    pub elements: Vec<Element>,
}

impl Set {
    /// A hash set: looking something up costs the same however much there is, and adding it costs microseconds, which an
    /// interval set of thousands does not.
    #[must_use]
    pub fn of(
        name: &'static str,
        key: &[KeyPart],
        values: impl IntoIterator<Item = Vec<Datum>>,
    ) -> Self {
        let elements: BTreeSet<Element> = values.into_iter().map(Element::Value).collect();
        Self {
            name,
            key: key.to_vec(),
            interval: false,
            counted: false,
            memory: None,
            elements: elements.into_iter().collect(),
        }
    }
}

/// What a set keeps that rules add to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// For how long each element stays, from when it was added.
    pub seconds: u16,
    /// How many there is room for; when it is full, none is added.
    pub most: u16,
}

/// A part of a set's key, with nftables' name for the type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyPart {
    /// `ipv4_addr`.
    V4,
    /// `ipv6_addr`.
    V6,
    /// `nf_proto`: the family of a packet in an inet table.
    Family,
    /// `inet_proto`.
    Protocol,
    /// `inet_service`.
    Port,
    /// `iface_index`.
    Device,
    /// `ether_addr`.
    Mac,
    /// `ifname`.
    DeviceName,
    /// `icmpv6_type`.
    IcmpV6Type,
}

/// An element of a set.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Element {
    /// A value, with one datum for each part of the key.
    Value(Vec<Datum>),
    /// A range of addresses.
    Range(IpRange),
    /// The first and the last value for each part of the key.
    Spans(Vec<[Datum; 2]>),
    /// Device names.
    Devices(DevicePattern),
}

/// A part of an element's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Datum {
    /// An IPv4 address.
    V4(Ipv4Addr),
    /// An IPv6 address.
    V6(Ipv6Addr),
    /// A family.
    Family(Family),
    /// A protocol above IP.
    Protocol(Protocol),
    /// A destination port.
    Port(u16),
    /// The index of a device.
    Device(u32),
    /// The hardware address of a device.
    Mac([u8; 6]),
    /// The number of a protocol without ports.
    OtherProtocol(u8),
    /// An ICMPv6 type.
    IcmpV6Type(u8),
}

impl Datum {
    /// The address, if it is one.
    #[must_use]
    pub fn address(self) -> Option<IpAddr> {
        match self {
            Self::V4(it) => Some(it.into()),
            Self::V6(it) => Some(it.into()),
            _ => None,
        }
    }

    /// The protocol, if it is one.
    #[must_use]
    pub fn protocol(self) -> Option<IpProtocol> {
        match self {
            Self::Protocol(it) => Some(it.into()),
            Self::OtherProtocol(it) => Some(IpProtocol(it)),
            _ => None,
        }
    }
}

impl From<IpProtocol> for Datum {
    fn from(protocol: IpProtocol) -> Self {
        protocol
            .transport()
            .map_or(Self::OtherProtocol(protocol.0), Self::Protocol)
    }
}

/// IPv4 or IPv6.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Family {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl Family {
    /// Its name in metrics and reports.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::V4 => "ipv4",
            Self::V6 => "ipv6",
        }
    }
}

/// A chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chain {
    /// Its name in the table.
    pub name: &'static str,
    /// The hook that it is called from; without, other chains go to it.
    pub base: Option<Base>,
    /// Its rules, in order.
    pub rules: Vec<Rule>,
}

/// Where a base chain hangs. Its policy is `accept`: what the guard does not drop by a rule is not
/// its business.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Base {
    /// Which packets it is asked about.
    pub kind: Kind,
    /// The hook of family inet.
    pub hook: Hook,
    /// Lower is earlier.
    pub priority: i32,
}

/// Which packets a base chain is asked about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Every one.
    Filter,
    /// The first of each connection. Costs the others nothing, and switches connection tracking on.
    Nat,
}

/// A hook of family inet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    /// All that comes in, before routing.
    Prerouting,
    /// What is for this node.
    Input,
    /// What is for somebody else.
    Forward,
    /// What this node sends itself. IPVS passes on what it has redirected by this hook.
    Output,
}

/// A rule: if everything matches, it counts and decides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// Its name, unique in the ruleset: for `render`, for drift reports and the mutation check.
    pub name: &'static str,
    /// Conditions, all of which must hold.
    pub matches: Vec<Match>,
    /// A named counter that counts the packet.
    pub counter: Option<&'static str>,
    /// The packet's fields become an element of a set with a [`Memory`]. Where that is full, or the packet lacks a
    /// field, the rest of the rule does not count.
    pub remembers: Option<Remembrance>,
    /// What becomes of the packet; the next rule's turn without.
    pub verdict: Option<Verdict>,
}

/// What is remembered of a packet, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remembrance {
    /// The key of the element.
    pub fields: Vec<Field>,
    /// The set.
    pub set: &'static str,
    /// Whether every packet restarts the element's timeout.
    pub renews: bool,
}

/// A condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Match {
    /// `iif lo`: came in by the loopback device, whose index is 1 in every network namespace.
    LoopbackDevice,
    /// `ip daddr RANGE`, IPv4.
    DestinationIn(IpRange),
    /// `FIELD . FIELD ... @SET`: the packet's fields are an element of a set. A counted set's
    /// element counts it.
    InSet {
        /// What is looked up.
        fields: Vec<Field>,
        /// In which set.
        set: &'static str,
    },
    /// `fib daddr type local`: addressed to this node.
    DestinationIsLocal,
    /// `fib daddr type != unicast`: not addressed to somebody else alone. Of what is not for this node alone either,
    /// that leaves broadcast, multicast and anycast addresses.
    DestinationIsNotForeign,
    /// `meta oif != 0`: it is on its way out again, which only the forward hook can say.
    Forwarded,
    /// `ct status dnat`: somebody changed its destination on this node. Switches connection
    /// tracking on, where it is not.
    DestinationChanged,
    /// `meta l4proto PROTOCOL ct original proto-dst @SET`: the connection was opened to such a port, whatever port the
    /// packet is for by now.
    OpenedTo {
        /// By which protocol.
        protocol: Protocol,
        /// The set of port numbers.
        set: &'static str,
    },
    /// `fib saddr type local`: it bears an address of this node.
    SourceIsLocal,
    /// `ct direction reply`: it answers a connection that this node opened or let through.
    Answer,
    /// `fib saddr . iif oif missing`: an answer would not leave by the device that the packet
    /// came by.
    ReversePathMissing,
    /// `FIELD VALUE`.
    Is(Field, Datum),
    /// `FIELD != VALUE`.
    IsNot(Field, Datum),
    /// `iifname NAME`.
    DeviceNamed(String),
    /// `fib daddr type unicast`: addressed to one other host.
    DestinationIsForeign,
    /// `ct state related`.
    Related,
    /// `ct state established`.
    Established,
    /// `ct direction original`.
    Original,
    /// `ct label == LABEL`.
    Labelled(Label),
    /// `ct state untracked`. Other programs can cause it too, so it admits nothing by itself.
    Untracked,
    /// `th dport FIRST-LAST`.
    PortBetween(u16, u16),
    /// `th sport PORT th dport PORT`.
    BothPortsAre(u16),
    /// `oif lo`.
    ToLoopbackDevice,
    /// `tcp flags & (rst | ack) != 0`: a segment that cannot open a connection.
    AckOrReset,
    /// `tcp flags & (syn | ack) == syn`: a segment that asks for a connection.
    Syn,
    /// `socket wildcard 0` or `1`: it is for a socket of this host that is bound to one address, or to any.
    SocketIsWildcard(bool),
    /// `socket transparent 0`: it is for a socket of this host, even one that is only waiting to expire.
    HasSocket,
    /// `@th,64,32 0x8000000`: a UDP payload that begins like VXLAN's (RFC 7348, section 5).
    VxlanHeader,
    /// `icmp type destination-unreachable`.
    IcmpUnreachable,
    /// `icmp type time-exceeded`.
    IcmpTimeExceeded,
}

/// A conntrack label with one bit in each group of four of [`Label::MASK`]. Rules can only add bits to a flow's label, and the
/// union of two different labels equals no label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Label(u64);

impl Label {
    /// The bits that the guard uses. The lower half is left to other programs.
    pub const MASK: u128 = u128::MAX << 64;

    /// The label for the lower 32 bits of a number.
    #[must_use]
    pub fn new(number: u64) -> Self {
        Self(number & 0xffff_ffff)
    }

    /// The positions of its bits, ascending.
    pub fn bits(self) -> impl Iterator<Item = u64> {
        (0..16).map(move |group| 64 + 4 * group + ((self.0 >> (2 * group)) & 3))
    }

    /// As the kernel stores it.
    #[must_use]
    pub fn bytes(self) -> [u8; 16] {
        self.bits()
            .map(|it| 1_u128 << it)
            .sum::<u128>()
            .to_ne_bytes()
    }
}

/// A field of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    /// `ip saddr`; the packet must be IPv4.
    SourceV4,
    /// `ip6 saddr`; the packet must be IPv6.
    SourceV6,
    /// `ip daddr`; the packet must be IPv4.
    DestinationV4,
    /// `ip6 daddr`; the packet must be IPv6.
    DestinationV6,
    /// `meta nfproto`.
    Family,
    /// `meta l4proto`.
    Protocol,
    /// `th dport`: bytes 2 and 3 of the transport header, where TCP, UDP and SCTP alike keep it.
    /// Matches no later fragment.
    DestinationPort,
    /// `th sport`.
    SourcePort,
    /// `ip protocol`; the packet must be IPv4.
    ProtocolV4,
    /// `ip6 nexthdr`; the packet must be IPv6.
    NextHeader,
    /// `iif`: the device that it came in by.
    Device,
    /// `oif`: the device that it leaves by.
    OutputDevice,
    /// `ether daddr`: whom the frame was for.
    FrameDestination,
    /// `iifname`.
    DeviceName,
    /// `icmpv6 type`; the packet must be ICMPv6.
    IcmpV6Type,
}

/// What becomes of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Let through, as far as this hook goes.
    Accept,
    /// Away with it.
    Drop,
    /// Another chain decides, for good.
    Goto(&'static str),
    /// Another chain is evaluated. If it does not decide, the next rule is.
    Jump(&'static str),
    /// Continues after the last [`Verdict::Jump`].
    Return,
    /// `ct label set LABEL accept`.
    Label(Label),
    /// `notrack accept`.
    Untrack,
    /// `dnat ip to ip daddr`: no later chain changes the connection's destination. A packet of the other family goes on.
    Pin(Family),
}

impl Rule {
    /// Whether it reads or sets a [`Label`].
    #[must_use]
    pub fn uses_label(&self) -> bool {
        matches!(self.verdict, Some(Verdict::Label(_)))
            || self
                .matches
                .iter()
                .any(|it| matches!(it, Match::Labelled(_)))
    }
}

impl Ruleset {
    /// The part that needs no NAT, conntrack labels or socket lookups of the kernel.
    #[must_use]
    pub fn filters_only(&self) -> Self {
        let mut part = self.clone();
        part.chains
            .retain(|it| it.base.is_none_or(|base| base.kind == Kind::Filter));
        for chain in &mut part.chains {
            chain.rules.retain(|it| {
                !it.uses_label()
                    && !it.name.starts_with(NOTRACK)
                    && !matches!(it.verdict, Some(Verdict::Pin(_)))
            });
        }
        part
    }

    /// Every rule with the name of its chain, in order.
    pub fn rules(&self) -> impl Iterator<Item = (&'static str, &Rule)> {
        let chains = self.chains.iter();
        chains.flat_map(|chain| chain.rules.iter().map(|rule| (chain.name, rule)))
    }

    /// The same without one rule, for the mutation check. `None` if there is no such rule.
    #[must_use]
    pub fn without(&self, name: &str) -> Option<Self> {
        let mut mutant = self.clone();
        for chain in &mut mutant.chains {
            if let Some(index) = chain.rules.iter().position(|rule| rule.name == name) {
                chain.rules.remove(index);
                return Some(mutant);
            }
        }
        None
    }

    /// The set of a name.
    #[must_use]
    pub fn set(&self, name: &str) -> Option<&Set> {
        self.sets.iter().find(|set| set.name == name)
    }
}
