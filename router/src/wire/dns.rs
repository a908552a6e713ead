//! The plainest form of a DNS query (RFC 1035, section 4.1), and responses that copy its question. Pure, and fuzzed.
//!
//! That form has one question of the class IN with an uncompressed name, and at most an OPT record of version 0 (RFC 6891).

use hickory_resolver::proto::op::Message;
use hickory_resolver::proto::rr::Record;
use hickory_resolver::proto::serialize::binary::BinDecodable;

const HEADER_BYTES: usize = 12;
const MAX_NAME_BYTES: usize = 255;
const MAX_LABEL_BYTES: usize = 63;
const CLASS_IN: [u8; 2] = [0, 1];
const TYPE_OPT: u8 = 41;

// The flags of the header's third byte, of its fourth, and of an OPT record.
const RESPONSE: u8 = 0x80;
const OPCODE: u8 = 0x78;
const AUTHORITATIVE: u8 = 0x04;
const TRUNCATED: u8 = 0x02;
const RECURSION_DESIRED: u8 = 0x01;
const CHECKING_DISABLED: u8 = 0x10;
const DNSSEC_OK: u8 = 0x80;

pub(crate) struct Query<'a> {
    /// The header and the question.
    head: &'a [u8],
    name: &'a [u8],
    pub(crate) kind: u16,
    /// The flags of its OPT record that a response repeats.
    edns: Option<u8>,
}

/// Where a name starts in a query, and so in its response.
#[derive(Clone, Copy)]
pub(crate) struct NamePointer(u16);

/// A section, as the position of its count's low byte. Answers must be added first.
#[derive(Clone, Copy)]
pub(crate) enum Section {
    Answer = 7,
    Authority = 9,
}

/// An authoritative response without an error.
pub(crate) struct ResponseWriter {
    bytes: Vec<u8>,
    edns: Option<u8>,
}

impl<'a> Query<'a> {
    /// `None` for a message of any other form.
    pub(crate) fn parse(message: &'a [u8]) -> Option<Self> {
        let ([_, _, flags, _, 0, 1, 0, 0, 0, 0, 0, additionals], body) =
            message.split_first_chunk::<HEADER_BYTES>()?
        else {
            return None;
        };
        let root = labels(body).find(|at| body[*at] == 0)?;
        let (name, rest) = body.split_at(root + 1);
        let ([high, low, class @ ..], rest) = rest.split_first_chunk::<4>()?;
        if flags & (RESPONSE | OPCODE) != 0 || name.len() > MAX_NAME_BYTES || *class != CLASS_IN {
            return None;
        }
        let edns = match (additionals, rest) {
            (0, []) => None,
            (1, [0, 0, TYPE_OPT, _, _, 0, 0, flags, _, length @ ..])
                if length == [0, 0] || Record::from_bytes(rest).is_ok() =>
            {
                Some(flags & DNSSEC_OK)
            }
            _ => return None,
        };
        Some(Self {
            head: &message[..message.len() - rest.len()],
            name,
            kind: u16::from_be_bytes([*high, *low]),
            edns,
        })
    }

    pub(crate) fn name(&self) -> NamePointer {
        NamePointer(HEADER_BYTES as u16)
    }

    /// No label is as long as a letter's code, so ignoring case leaves the lengths alone.
    pub(crate) fn is_for(&self, name: &[u8]) -> bool {
        self.name.eq_ignore_ascii_case(name)
    }

    /// `None` unless its name is below `domain`.
    pub(crate) fn parent(&self, domain: &[u8]) -> Option<NamePointer> {
        let mut parents = labels(self.name).skip(1);
        let at = parents.find(|at| self.name[*at..].eq_ignore_ascii_case(domain))?;
        Some(NamePointer((HEADER_BYTES + at) as u16))
    }

    pub(crate) fn response(&self) -> ResponseWriter {
        let mut bytes = Vec::with_capacity(512);
        bytes.extend_from_slice(self.head);
        bytes[2] = RESPONSE | AUTHORITATIVE | (bytes[2] & RECURSION_DESIRED);
        bytes[3] &= CHECKING_DISABLED;
        ResponseWriter {
            bytes,
            edns: self.edns,
        }
    }
}

impl ResponseWriter {
    /// The caller must discard a response of more than 255 records.
    pub(crate) fn add(
        &mut self,
        section: Section,
        name: NamePointer,
        kind: u16,
        ttl: u32,
        data: &[u8],
    ) {
        self.bytes[section as usize] = self.bytes[section as usize].saturating_add(1);
        self.bytes.extend((0xc000 | name.0).to_be_bytes());
        self.bytes.extend(kind.to_be_bytes());
        self.bytes.extend(CLASS_IN);
        self.bytes.extend(ttl.to_be_bytes());
        self.bytes.extend((data.len() as u16).to_be_bytes());
        self.bytes.extend_from_slice(data);
    }

    pub(crate) fn truncated(mut self) -> Self {
        self.bytes[2] |= TRUNCATED;
        self
    }

    /// Adds an OPT record if the query had one.
    pub(crate) fn finish(mut self, max_udp_bytes: u16) -> Vec<u8> {
        if let Some(flags) = self.edns {
            let [high, low] = max_udp_bytes.to_be_bytes();
            self.bytes
                .extend([0, 0, TYPE_OPT, high, low, 0, 0, flags, 0, 0, 0]);
        }
        self.bytes
    }
}

/// Where each label of a name starts. It ends early at a pointer, or at the end of the bytes.
fn labels(name: &[u8]) -> impl Iterator<Item = usize> {
    let next = |at: &usize| {
        let length = usize::from(*name.get(*at)?);
        (1..=MAX_LABEL_BYTES)
            .contains(&length)
            .then_some(at + 1 + length)
    };
    std::iter::successors(Some(0), next).take_while(|at| *at < name.len())
}

/// Returns whether the bytes are a query of this form.
///
/// # Panics
/// If hickory reads such a query differently, or finds another question in its response.
pub fn fuzz(message: &[u8]) -> bool {
    let Some(query) = Query::parse(message) else {
        return false;
    };
    let mut response = query.response();
    response.add(Section::Answer, query.name(), 1, 30, &[192, 0, 2, 1]);
    let [request, response] =
        [message, &response.finish(1232)].map(|it| Message::from_vec(it).expect("it is valid"));
    assert_eq!(request.queries, response.queries);
    assert_eq!(request.edns.is_some(), response.edns.is_some());
    assert_eq!(response.answers[0].name, *request.queries[0].name());
    true
}
