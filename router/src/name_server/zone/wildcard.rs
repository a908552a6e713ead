//! Answers the queries that visitors cause, without decoding or compressing a name: those for the addresses of a name below the apex.
//!
//! Invariant: a response from here has the same content as [`super::Zone`]'s general code gives. Any other query gets `None`.

use std::net::IpAddr;

use hickory_resolver::proto::ProtoError;
use hickory_resolver::proto::rr::rdata::SOA;
use hickory_resolver::proto::rr::{Name, RecordType};
use hickory_resolver::proto::serialize::binary::BinEncodable;

use super::{MAX_UDP_BYTES, Response, Transport, ZoneState};
use crate::observe::name_server::QueryOutcome;
use crate::wire::dns::{Query, Section};

/// What every UDP client accepts.
const MIN_UDP_BYTES: usize = 512;

/// The parts of the zone that these responses need, in wire format.
pub(super) struct Wildcard {
    apex: Vec<u8>,
    /// They have addresses of their own.
    name_servers: Vec<Vec<u8>>,
    soa: Vec<u8>,
    ttl: u32,
}

impl Wildcard {
    pub(super) fn new<'a>(
        apex: &Name,
        name_servers: impl Iterator<Item = &'a Name>,
        soa: &SOA,
        ttl: u32,
    ) -> Result<Self, ProtoError> {
        // Names that are encoded one by one have no pointers to each other.
        let names = [soa.mname.to_bytes()?, soa.rname.to_bytes()?].concat();
        let encoded = soa.to_bytes()?;
        // The serial and four timers (RFC 1035, section 3.3.13).
        let numbers = &encoded[encoded.len() - 20..];
        Ok(Self {
            apex: apex.to_bytes()?,
            name_servers: name_servers.map(Name::to_bytes).collect::<Result<_, _>>()?,
            soa: [&names, numbers].concat(),
            ttl,
        })
    }

    pub(super) fn respond(
        &self,
        message: &[u8],
        transport: Transport,
        state: &ZoneState<'_>,
    ) -> Option<Response> {
        let query = Query::parse(message)?;
        let kind = RecordType::from(query.kind);
        let apex = query.parent(&self.apex)?;
        if !matches!(kind, RecordType::A | RecordType::AAAA | RecordType::HTTPS)
            || self.name_servers.iter().any(|it| query.is_for(it))
        {
            return None;
        }
        let addresses = state.addresses.iter().filter(|it| match it {
            IpAddr::V4(_) => kind == RecordType::A,
            IpAddr::V6(_) => kind == RecordType::AAAA,
        });
        let count = addresses.clone().count();
        let first = state.rotation.checked_rem(count).unwrap_or(0);
        let mut response = query.response();
        for address in addresses.cycle().skip(first).take(count) {
            let mut add = |data: &[u8]| {
                response.add(Section::Answer, query.name(), query.kind, self.ttl, data)
            };
            match address {
                IpAddr::V4(address) => add(&address.octets()),
                IpAddr::V6(address) => add(&address.octets()),
            }
        }
        if count == 0 {
            response.add(
                Section::Authority,
                apex,
                RecordType::SOA.into(),
                self.ttl,
                &self.soa,
            );
        }
        let mut bytes = response.finish(MAX_UDP_BYTES);
        let mut outcome = QueryOutcome::Answered;
        if transport == Transport::LimitedUdp && bytes.len() > message.len() {
            bytes = query.response().truncated().finish(MAX_UDP_BYTES);
            outcome = QueryOutcome::Truncated;
        }
        (bytes.len() <= MIN_UDP_BYTES).then_some(Response { bytes, outcome })
    }
}
