//! Qdiscs and filters of classic tc, in the network namespace of the calling thread. aya can add a
//! filter, but cannot list them.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::tc::{
    TcAttribute, TcBpfFlags, TcFilterBpf, TcFilterBpfOption, TcHandle, TcHeader, TcMessage,
    TcOption,
};
use netlink_sys::protocols::NETLINK_ROUTE;
use netlink_sys::{Socket, SocketAddr};

/// Size of `struct nlmsghdr`.
const HEADER_BYTES: usize = 16;
/// `ETH_P_ALL`, in network byte order.
const ALL_PROTOCOLS: u16 = 3_u16.to_be();
const CLSACT: &str = "clsact";

/// Which packets of a device a filter sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Direction {
    Ingress,
    Egress,
}

/// A list of filters: a device's index and a direction.
pub(super) type Chain = (u32, Direction);

/// What identifies a filter in its chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot {
    pub(super) priority: u16,
    pub(super) handle: u32,
}

/// A filter of any kind and owner.
#[derive(Debug)]
pub(super) struct Filter {
    pub(super) slot: Slot,
    /// The name of a BPF filter.
    pub(super) name: String,
    /// The ID of a BPF filter's program.
    pub(super) program: Option<u32>,
}

/// The directions in which each device's qdisc takes filters. The older `ingress` qdisc accepts an
/// egress filter too, but runs it on ingress.
pub(super) fn qdiscs() -> io::Result<BTreeMap<u32, &'static [Direction]>> {
    let mut all = match request(
        Message::GetQueueDiscipline(TcMessage::default()),
        NLM_F_DUMP,
    ) {
        // A kernel without CONFIG_NET_SCHED.
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => Vec::new(),
        result => result?,
    };
    all.retain(|it| it.header.parent == TcHandle::CLSACT);
    let clsact = TcAttribute::Kind(CLSACT.to_owned());
    let entry = |qdisc: &TcMessage| {
        let directions: &[_] = match qdisc.attributes.contains(&clsact) {
            true => &[Direction::Ingress, Direction::Egress],
            false => &[Direction::Ingress],
        };
        (qdisc.header.index.cast_unsigned(), directions)
    };
    Ok(all.iter().map(entry).collect())
}

pub(super) fn add_clsact(device: u32) -> io::Result<()> {
    let flags = NLM_F_ACK | NLM_F_CREATE | NLM_F_EXCL;
    request(Message::NewQueueDiscipline(clsact(device)), flags).map(drop)
}

/// Deletes the qdisc, unless it has a filter.
pub(super) fn delete_unused_clsact(device: u32) -> io::Result<()> {
    for direction in [Direction::Ingress, Direction::Egress] {
        let query = Message::GetTrafficFilter(chain_message((device, direction)));
        if !request(query, NLM_F_DUMP)?.is_empty() {
            return Ok(());
        }
    }
    request(Message::DelQueueDiscipline(clsact(device)), NLM_F_ACK).map(drop)
}

/// The filters in the order in which they run. Empty if the device or its qdisc does not exist.
pub(super) fn filters(chain: Chain) -> io::Result<Vec<Filter>> {
    let mut query = chain_message(chain);
    // Packets reach chains with other numbers only by a jump from this one.
    query.attributes.push(TcAttribute::Chain(0));
    let all = request(Message::GetTrafficFilter(query), NLM_F_DUMP)?;
    // Each priority is introduced by an entry without a handle.
    let filters = all.into_iter().map(parse_filter);
    Ok(filters.filter(|it| it.slot.handle != 0).collect())
}

/// Adds a filter in front of those of its priority, or atomically replaces the one in this slot.
pub(super) fn set_filter(
    chain: Chain,
    slot: Slot,
    name: &str,
    program: BorrowedFd<'_>,
) -> io::Result<()> {
    let options = [
        TcFilterBpfOption::ProgFd(program.as_raw_fd().cast_unsigned()),
        TcFilterBpfOption::ProgName(name.to_owned()),
        TcFilterBpfOption::Flags(TcBpfFlags::DirectAction),
    ];
    let options = TcAttribute::Options(options.map(TcOption::Bpf).into());
    let mut message = filter_message(chain, slot);
    message.attributes.push(options);
    request(Message::NewTrafficFilter(message), NLM_F_ACK | NLM_F_CREATE).map(drop)
}

pub(super) fn delete_filter(chain: Chain, slot: Slot) -> io::Result<()> {
    let message = Message::DelTrafficFilter(filter_message(chain, slot));
    request(message, NLM_F_ACK).map(drop)
}

fn parse_filter(message: TcMessage) -> Filter {
    let mut filter = Filter {
        slot: Slot {
            priority: (message.header.info >> 16) as u16,
            handle: message.header.handle.into(),
        },
        name: String::new(),
        program: None,
    };
    let options = message.attributes.into_iter().flat_map(|it| match it {
        TcAttribute::Options(options) => options,
        _ => Vec::new(),
    });
    for option in options {
        match option {
            TcOption::Bpf(TcFilterBpfOption::ProgName(name)) => filter.name = name,
            TcOption::Bpf(TcFilterBpfOption::ProgId(id)) => filter.program = Some(id),
            _ => {}
        }
    }
    filter
}

fn clsact(device: u32) -> TcMessage {
    let mut message = TcMessage::with_index(device.cast_signed());
    message.header.parent = TcHandle::CLSACT;
    message.header.handle.major = TcHandle::CLSACT.major;
    message.attributes = vec![TcAttribute::Kind(CLSACT.to_owned())];
    message
}

fn chain_message((device, direction): Chain) -> TcMessage {
    let mut message = TcMessage::with_index(device.cast_signed());
    message.header.parent.major = TcHandle::CLSACT.major;
    message.header.parent.minor = match direction {
        Direction::Ingress => TcHandle::MIN_INGRESS,
        Direction::Egress => TcHandle::MIN_EGRESS,
    };
    message
}

fn filter_message(chain: Chain, slot: Slot) -> TcMessage {
    let mut message = chain_message(chain);
    message.header.handle = slot.handle.into();
    message.header.info = u32::from(slot.priority) << 16 | u32::from(ALL_PROTOCOLS);
    message.attributes = vec![TcAttribute::Kind(TcFilterBpf::KIND.to_owned())];
    message
}

/// Sends a request, and reads up to the acknowledgement or the end of the dump.
fn request(message: Message, flags: u16) -> io::Result<Vec<TcMessage>> {
    let mut message = NetlinkMessage::from(message);
    message.header.flags = NLM_F_REQUEST | flags;
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    let socket = Socket::new(NETLINK_ROUTE)?;
    socket.connect(&SocketAddr::new(0, 0))?;
    socket.send(&bytes, 0)?;
    let mut found = Vec::new();
    loop {
        let (bytes, _) = socket.recv_from_full()?;
        let mut rest = &bytes[..];
        while let Some(length) = rest
            .first_chunk()
            .map(|it| u32::from_ne_bytes(*it) as usize)
        {
            let body = rest.get(HEADER_BYTES..length);
            let body = body.ok_or(io::ErrorKind::InvalidData)?;
            match NetlinkMessage::deserialize(rest).map(|it| it.payload) {
                Ok(NetlinkPayload::Error(error)) if error.code.is_some() => {
                    return Err(error.to_io());
                }
                Ok(NetlinkPayload::Error(_) | NetlinkPayload::Done(_)) => return Ok(found),
                Ok(NetlinkPayload::InnerMessage(
                    Message::NewQueueDiscipline(it) | Message::NewTrafficFilter(it),
                )) => found.push(it),
                Ok(_) => {}
                // Options that the library cannot parse are another program's: the header is enough.
                Err(_) => {
                    let header = TcHeader::parse(body).map_err(io::Error::other)?;
                    found.push(TcMessage::from_parts(header, Vec::new()));
                }
            }
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}
