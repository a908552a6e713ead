//! The response to one DNS message. Pure.

#[cfg(test)]
pub(super) mod tests;
mod wildcard;

use std::net::IpAddr;

use aws_lc_rs::digest::{SHA256, digest};
use config::router::{CaaProperty, RecordKind, ServedZone, StaticRecord, ZoneRouter};
use hickory_resolver::proto::ProtoError;
use hickory_resolver::proto::op::{
    Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode,
};
use hickory_resolver::proto::rr::rdata::{CAA, HINFO, NS, SOA, TXT};
use hickory_resolver::proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_resolver::proto::serialize::binary::BinDecodable;
use registry_client::hex::to_hex;

use self::wildcard::Wildcard;
use crate::observe::name_server::QueryOutcome;
use crate::tls::Challenges;

/// The size that avoids fragmentation on almost every path (RFC 9715, appendix C).
pub(super) const MAX_UDP_BYTES: u16 = 1232;
/// The text of the readiness record while this router should get clients.
pub(super) const READY: &str = "ready";
/// Its second text, for a router that this one's `router.yaml` disables.
pub(super) const DISABLED: &str = "you are disabled";

/// For the SOA and NS records, and the addresses of the name servers.
const DELEGATION_TTL: u32 = 3600;
/// For TXT records and their absence, because a CA must not see an earlier order's.
const CHALLENGE_TTL: u32 = 1;

/// How a query has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    Udp,
    /// From a network that is above its rate limit.
    LimitedUdp,
    Tcp,
}

/// The part of the zone that changes.
pub(super) struct ZoneState<'a> {
    /// Those of the routers that serve.
    pub(super) addresses: &'a [IpAddr],
    /// Selects the first address, which many clients use.
    pub(super) rotation: usize,
    pub(super) is_ready: bool,
    pub(super) challenges: &'a Challenges,
    /// Whether this router may lack challenges, because it cannot reach the store.
    pub(super) is_stale: bool,
}

pub(super) struct Response {
    pub(super) bytes: Vec<u8>,
    pub(super) outcome: QueryOutcome,
}

/// The part of the zone that `router.yaml` determines.
pub(super) struct Zone {
    apex: Name,
    soa: SOA,
    name_servers: Vec<(Name, Vec<IpAddr>)>,
    /// Each name below it is a readiness record.
    readiness: Name,
    /// The readiness records that the disabled routers ask for.
    disabled: Vec<Name>,
    /// The operator's own records.
    added: Vec<(Name, RData)>,
    ttl: u32,
    wildcard: Wildcard,
}

/// The TXT record for which `asker` queries the other routers. Its first label stands for the asker's name.
pub(super) fn readiness_name(config: &ServedZone, asker: &ZoneRouter) -> Result<Name, ProtoError> {
    let hash = digest(&SHA256, asker.name_server.as_str().as_bytes());
    Name::from_ascii(format!(
        "{}._ready.{}.",
        to_hex(&hash.as_ref()[..6]),
        config.zone
    ))
}

impl Zone {
    /// # Errors
    /// If the zone's name leaves no room for another label.
    pub(super) fn new(config: &ServedZone) -> Result<Self, ProtoError> {
        let apex = Name::from_ascii(format!("{}.", config.zone))?;
        let mut name_servers = Vec::new();
        for router in &config.routers {
            let name = Name::from_ascii(format!("{}.", router.name_server))?;
            name_servers.push((name, router.addresses.clone()));
        }
        let primary = name_servers.first().map_or(&apex, |(name, _)| name).clone();
        // No secondary reads the serial and the timers. They have the values of RFC 1912, which checkers expect.
        let soa = SOA::new(
            primary,
            apex.prepend_label("hostmaster")?,
            1,
            14_400,
            3600,
            1_209_600,
            300,
        );
        let disabled = config.routers.iter().filter(|router| !router.enabled);
        let ttl = u32::try_from(config.ttl.as_secs()).unwrap_or(DELEGATION_TTL);
        Ok(Self {
            wildcard: Wildcard::new(&apex, name_servers.iter().map(|it| &it.0), &soa, ttl)?,
            readiness: Name::from_ascii(format!("_ready.{apex}"))?,
            disabled: disabled
                .map(|router| readiness_name(config, router))
                .collect::<Result<_, _>>()?,
            added: (config.records.iter())
                .map(|record| static_record(record, &apex))
                .collect::<Result<_, _>>()?,
            apex,
            soa,
            name_servers,
            ttl,
        })
    }

    /// `None` for a message that must get no response, so that two servers cannot be made to answer each other.
    pub(super) fn respond(
        &self,
        message: &[u8],
        transport: Transport,
        state: &ZoneState<'_>,
    ) -> Option<Response> {
        let common = self.wildcard.respond(message, transport, state);
        common.or_else(|| self.respond_to_any(message, transport, state))
    }

    fn respond_to_any(
        &self,
        message: &[u8],
        transport: Transport,
        state: &ZoneState<'_>,
    ) -> Option<Response> {
        let header = Header::from_bytes(message).ok()?;
        if header.metadata.message_type != MessageType::Query {
            return None;
        }
        let mut response = Message::response(header.metadata.id, header.metadata.op_code);
        response.metadata = Metadata::response_from_request(&header.metadata);
        let mut max_bytes = 512;
        // Before parsing, so that a message with many records costs nothing.
        let counts = header.counts;
        let is_plain = counts.queries == 1
            && counts.answers == 0
            && counts.authorities == 0
            && counts.additionals <= 1;
        let request = is_plain.then(|| Message::from_vec(message).ok()).flatten();
        if let Some(request) = &request {
            response.queries.clone_from(&request.queries);
            if let Some(edns) = &request.edns {
                let mut own = Edns::new();
                own.set_max_payload(MAX_UDP_BYTES)
                    .set_dnssec_ok(edns.flags().dnssec_ok);
                response.set_edns(own);
                max_bytes = edns.max_payload().clamp(512, MAX_UDP_BYTES).into();
            }
        }
        response.metadata.response_code = match &request {
            _ if header.metadata.op_code != OpCode::Query => ResponseCode::NotImp,
            None => ResponseCode::FormErr,
            Some(request) if request.version() > 0 => ResponseCode::BADVERS,
            Some(request) => self.answer(request.queries.first()?, state, &mut response),
        };
        match transport {
            Transport::Udp => encode(response, max_bytes),
            Transport::LimitedUdp => encode(response, message.len()),
            Transport::Tcp => encode(response, u16::MAX.into()),
        }
    }

    fn answer(&self, query: &Query, state: &ZoneState<'_>, response: &mut Message) -> ResponseCode {
        let (name, kind) = (query.name(), query.query_type());
        let is_transfer = matches!(kind, RecordType::AXFR | RecordType::IXFR);
        if is_transfer || query.query_class() != DNSClass::IN || !self.apex.zone_of(name) {
            return ResponseCode::Refused;
        }
        let (ttl, mut values) = self.records(name, kind, state);
        let added = self.added.iter();
        let added = added.filter(|it| it.0 == *name && it.1.record_type() == kind);
        values.extend(added.map(|it| it.1.clone()));
        let is_challenge = kind == RecordType::TXT
            && name
                .iter()
                .any(|label| label.eq_ignore_ascii_case(b"_acme-challenge"));
        if is_challenge && state.is_stale {
            // The CA's resolver then asks another router, where it would accept a denial.
            return ResponseCode::ServFail;
        }
        response.metadata.authoritative = true;
        let record = |value| Record::from_rdata(name.clone(), ttl, value);
        response.answers = values.into_iter().map(record).collect();
        if response.answers.is_empty() {
            // Its TTL limits how long the absence is cached (RFC 2308, section 5).
            let soa = RData::SOA(self.soa.clone());
            response.add_authority(Record::from_rdata(self.apex.clone(), ttl, soa));
        } else if kind == RecordType::NS {
            for (server, addresses) in self
                .name_servers
                .iter()
                .filter(|it| self.apex.zone_of(&it.0))
            {
                let glue =
                    |address: &IpAddr| Record::from_rdata(server.clone(), ttl, (*address).into());
                response.add_additionals(addresses.iter().map(glue));
            }
        }
        // Every name exists, as under a wildcard record.
        ResponseCode::NoError
    }

    /// The TTL and the values of a name in the zone.
    fn records(&self, name: &Name, kind: RecordType, state: &ZoneState<'_>) -> (u32, Vec<RData>) {
        let is_apex = *name == self.apex;
        let text = |value: &str| {
            TXT::try_new([value.as_bytes()].into_iter())
                .ok()
                .map(RData::TXT)
        };
        let of_kind = |addresses: &[IpAddr]| {
            let values = addresses.iter().map(|address| RData::from(*address));
            Vec::from_iter(values.filter(|value| value.record_type() == kind))
        };
        match kind {
            RecordType::SOA if is_apex => (DELEGATION_TTL, vec![RData::SOA(self.soa.clone())]),
            RecordType::NS if is_apex => {
                let names = self
                    .name_servers
                    .iter()
                    .map(|(name, _)| RData::NS(NS(name.clone())));
                (DELEGATION_TTL, names.collect())
            }
            // RFC 8482, section 4.2.
            RecordType::ANY => (
                self.ttl,
                vec![RData::HINFO(HINFO::new(
                    "RFC8482".to_owned(),
                    String::new(),
                ))],
            ),
            RecordType::TXT if self.readiness.zone_of(name) => {
                let readiness = if state.is_ready { READY } else { "not ready" };
                let texts = [readiness]
                    .into_iter()
                    .chain(self.disabled.contains(name).then_some(DISABLED));
                (0, texts.filter_map(text).collect())
            }
            RecordType::TXT => {
                let values = state.challenges.txt_values(&name.to_lowercase().to_ascii());
                (
                    CHALLENGE_TTL,
                    values.iter().filter_map(|value| text(value)).collect(),
                )
            }
            RecordType::A | RecordType::AAAA => {
                match self.name_servers.iter().find(|it| it.0 == *name) {
                    Some((_, addresses)) => (DELEGATION_TTL, of_kind(addresses)),
                    // The wildcard certificate does not cover it.
                    None if is_apex => (self.ttl, Vec::new()),
                    None => {
                        let mut values = of_kind(state.addresses);
                        let first = state.rotation.checked_rem(values.len()).unwrap_or(0);
                        values.rotate_left(first);
                        (self.ttl, values)
                    }
                }
            }
            _ => (self.ttl, Vec::new()),
        }
    }
}

fn static_record(record: &StaticRecord, apex: &Name) -> Result<(Name, RData), ProtoError> {
    let name = match record.name.as_str() {
        "@" => apex.clone(),
        labels => Name::from_ascii(format!("{labels}.{apex}"))?,
    };
    let data = match record.kind {
        RecordKind::Txt => {
            let text = TXT::try_new([record.value.as_bytes()].into_iter());
            RData::TXT(text.map_err(|_| "invalid TXT record")?)
        }
        RecordKind::Caa => {
            let property = CaaProperty::parse(&record.value).ok_or("invalid CAA record")?;
            let mut caa = CAA::new_issue(property.is_critical, None, Vec::new());
            (caa.tag, caa.value) = (property.tag.to_owned(), property.value.into());
            RData::CAA(caa)
        }
    };
    Ok((name, data))
}

/// Leaves out the glue and then all records, until the response fits.
fn encode(mut response: Message, max_bytes: usize) -> Option<Response> {
    let mut outcome = match response.metadata.response_code {
        ResponseCode::NoError => QueryOutcome::Answered,
        ResponseCode::Refused | ResponseCode::ServFail => QueryOutcome::Refused,
        _ => QueryOutcome::Invalid,
    };
    let mut bytes = response.to_vec().ok()?;
    if bytes.len() > max_bytes && !response.additionals.is_empty() {
        response.additionals.clear();
        bytes = response.to_vec().ok()?;
    }
    if bytes.len() > max_bytes {
        response.answers.clear();
        response.authorities.clear();
        response.metadata.truncation = true;
        bytes = response.to_vec().ok()?;
        outcome = QueryOutcome::Truncated;
    }
    // A query can be shorter than its own question, through name compression.
    (bytes.len() <= max_bytes).then_some(Response { bytes, outcome })
}
