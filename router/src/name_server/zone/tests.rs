//! What resolvers, CAs and attackers get.

use std::time::Duration;

use config::net::HostName;
use config::router::ZoneRouter;
use proptest::prelude::*;

use super::*;

pub(crate) fn config() -> ServedZone {
    let router = |name: &str, addresses: &[&str], check: &str| ZoneRouter {
        name_server: HostName::parse(name).unwrap(),
        addresses: addresses.iter().map(|it| it.parse().unwrap()).collect(),
        check: check.parse().unwrap(),
        enabled: true,
    };
    ServedZone {
        zone: HostName::parse("k8s.example.org").unwrap(),
        addresses: vec!["10.0.0.1:53".parse().unwrap()],
        routers: vec![
            router(
                "a.ns.k8s.example.org",
                &["192.0.2.1", "2001:db8::1"],
                "10.0.0.1:53",
            ),
            router("b.example.org", &["192.0.2.2"], "10.0.0.2:53"),
        ],
        ttl: Duration::from_secs(30),
        records: [
            ("_psl", RecordKind::Txt, "https://example.org/pull/1"),
            ("@", RecordKind::Caa, "0 issuewild \"ca.example\""),
        ]
        .map(|(name, kind, value)| StaticRecord {
            name: name.to_owned(),
            kind,
            value: value.to_owned(),
        })
        .into(),
    }
}

fn query(name: &str, kind: RecordType) -> Message {
    let mut query = Message::new(7, MessageType::Query, OpCode::Query);
    query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    query
}

fn respond(message: &[u8], transport: Transport) -> Option<Vec<u8>> {
    let mut challenges = Challenges::default();
    challenges.add_txt("_acme-challenge.k8s.example.org.", "proof");
    for index in 0..20 {
        challenges.add_txt("many.k8s.example.org.", &format!("{index:043}"));
    }
    let state = ZoneState {
        addresses: &["192.0.2.2".parse().unwrap(), "192.0.2.3".parse().unwrap()],
        rotation: 1,
        is_ready: true,
        challenges: &challenges,
        is_stale: false,
    };
    let response = Zone::new(&config())
        .unwrap()
        .respond(message, transport, &state);
    response.map(|it| it.bytes)
}

fn send(query: &Message, transport: Transport) -> Message {
    Message::from_vec(&respond(&query.to_vec().unwrap(), transport).unwrap()).unwrap()
}

fn values(records: &[Record]) -> Vec<String> {
    records
        .iter()
        .map(|it| format!("{} {}", it.ttl, it.data))
        .collect()
}

#[test]
fn each_name_has_its_records_in_any_case() {
    #[rustfmt::skip]
    let cases: &[(&str, RecordType, &[&str])] = &[
        ("Shop.K8S.example.org.", RecordType::A, &["30 192.0.2.3", "30 192.0.2.2"]),
        ("a.b.c.k8s.example.org.", RecordType::A, &["30 192.0.2.3", "30 192.0.2.2"]),
        ("A.ns.k8s.example.org.", RecordType::AAAA, &["3600 2001:db8::1"]),
        ("k8s.example.org.", RecordType::NS, &["3600 a.ns.k8s.example.org.", "3600 b.example.org."]),
        ("_ACME-challenge.k8s.example.org.", RecordType::TXT, &["1 proof"]),
        ("_ready.k8s.example.org.", RecordType::TXT, &["0 ready"]),
        ("shop.k8s.example.org.", RecordType::AAAA, &[]),
        ("shop.k8s.example.org.", RecordType::NS, &[]),
        ("shop.k8s.example.org.", RecordType::HTTPS, &[]),
        ("shop.k8s.example.org.", RecordType::CAA, &[]),
        ("k8s.example.org.", RecordType::CAA, &["30 0 issuewild \"ca.example\""]),
        ("_PSL.k8s.example.org.", RecordType::TXT, &["1 https://example.org/pull/1"]),
    ];
    for (name, kind, expected) in cases {
        let response = send(&query(name, *kind), Transport::Udp);
        assert_eq!(values(&response.answers), *expected, "{name} {kind}");
        assert_eq!(response.authorities.len(), usize::from(expected.is_empty()));
        assert_eq!(response.metadata.response_code, ResponseCode::NoError);
        assert!(response.metadata.authoritative && !response.metadata.recursion_available);
        assert_eq!(response.queries[0].name().to_ascii(), *name);
    }
}

#[test]
fn glue_is_given_only_for_names_in_the_zone() {
    let response = send(&query("k8s.example.org.", RecordType::NS), Transport::Udp);
    assert_eq!(
        values(&response.additionals),
        ["3600 192.0.2.1", "3600 2001:db8::1"]
    );
}

#[test]
fn a_missing_challenge_is_cached_for_a_second() {
    let response = send(
        &query("_acme-challenge.a.k8s.example.org.", RecordType::TXT),
        Transport::Udp,
    );
    assert_eq!(response.authorities[0].ttl, 1);
}

#[test]
fn a_router_without_its_store_denies_no_challenge_and_serves_everything_else() {
    let state = ZoneState {
        addresses: &["192.0.2.2".parse().unwrap()],
        rotation: 0,
        is_ready: true,
        challenges: &Challenges::default(),
        is_stale: true,
    };
    let code = |name, kind| {
        let query = query(name, kind).to_vec().unwrap();
        let response = Zone::new(&config())
            .unwrap()
            .respond(&query, Transport::Udp, &state);
        Message::from_vec(&response.unwrap().bytes)
            .unwrap()
            .metadata
            .response_code
    };
    assert_eq!(
        code("_Acme-Challenge.k8s.example.org.", RecordType::TXT),
        ResponseCode::ServFail
    );
    assert_eq!(
        code("shop.k8s.example.org.", RecordType::TXT),
        ResponseCode::NoError
    );
    assert_eq!(
        code("shop.k8s.example.org.", RecordType::A),
        ResponseCode::NoError
    );
}

#[test]
fn other_zones_and_transfers_are_refused() {
    for (name, kind) in [
        (".", RecordType::NS),
        ("b.example.org.", RecordType::A),
        ("xk8s.example.org.", RecordType::A),
        ("k8s.example.org.", RecordType::AXFR),
    ] {
        let response = send(&query(name, kind), Transport::Tcp);
        assert_eq!(
            response.metadata.response_code,
            ResponseCode::Refused,
            "{name}"
        );
        assert_eq!(response.all_sections().count(), 0);
    }
}

#[test]
fn a_response_that_does_not_fit_is_whole_with_edns_or_over_tcp() {
    let mut many = query("many.k8s.example.org.", RecordType::TXT);
    assert!(send(&many, Transport::Udp).metadata.truncation);
    assert_eq!(send(&many, Transport::Tcp).answers.len(), 20);
    let mut edns = Edns::new();
    edns.set_max_payload(4096);
    many.set_edns(edns.clone());
    assert_eq!(send(&many, Transport::Udp).answers.len(), 20);
    assert!(send(&many, Transport::LimitedUdp).metadata.truncation);
    edns.set_version(1);
    many.set_edns(edns);
    let response = send(&many, Transport::Udp);
    assert_eq!(u16::from(response.metadata.response_code), 16);
    assert_eq!((response.version(), response.answers.len()), (0, 0));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), cases: 2000, ..ProptestConfig::default() })]

    #[test]
    fn a_limited_source_gets_no_more_bytes_than_it_sent_and_no_response_gets_one(
        kind in 0..300_u16,
        has_edns: bool,
        edits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
    ) {
        let mut message = query("k8s.example.org.", kind.into());
        message.edns = has_edns.then(Edns::new);
        let mut bytes = message.to_vec().unwrap();
        for (index, byte) in edits {
            *index.get_mut(&mut bytes) = byte;
        }
        if let Some(response) = respond(&bytes, Transport::LimitedUdp) {
            prop_assert!(response.len() <= bytes.len());
            prop_assert_eq!(respond(&response, Transport::Udp), None);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), cases: 4000, ..ProptestConfig::default() })]

    #[test]
    fn the_wildcard_responds_as_the_general_code_does(
        name in "([a-cA]{1,40}\\.){0,3}(a\\.ns\\.|x)?[kK]8s\\.example\\.org\\.",
        kind in prop::sample::select(&[RecordType::A, RecordType::AAAA, RecordType::HTTPS]),
        options in prop::option::of(prop::sample::select(vec![&b""[..], b"\0\x0a\0\x08cookie78", b"\0\x08\0\x07\0\x01\x18\0\xc0\0\x02"])),
        transport in prop::sample::select(&[Transport::Udp, Transport::LimitedUdp, Transport::Tcp]),
        rotation in 0..9_usize,
        has_ipv6: bool,
        edits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
    ) {
        let mut bytes = query(&name, kind).to_vec().unwrap();
        if let Some(options) = options {
            bytes[11] = 1;
            bytes.extend([0, 0, 41, 4, 208, 0, 0, 128, 0, 0, options.len() as u8]);
            bytes.extend(options);
        }
        let is_below_apex = name.to_lowercase().ends_with(".k8s.example.org.");
        let is_common = edits.is_empty() && is_below_apex && !name.starts_with("a.ns.");
        for (index, byte) in edits {
            *index.get_mut(&mut bytes) = byte;
        }
        let addresses = ["192.0.2.2", "192.0.2.3", "192.0.2.4", "2001:db8::2"].map(|it| it.parse().unwrap());
        let state = ZoneState {
            addresses: &addresses[..3 + usize::from(has_ipv6)],
            rotation,
            is_ready: true,
            challenges: &Challenges::default(),
            is_stale: false,
        };
        let zone = Zone::new(&config()).unwrap();
        // Only the question must keep its case. A record's name may follow it.
        let decode = |it: Response| {
            let message = Message::from_vec(&it.bytes).unwrap();
            (message.queries[0].name().to_ascii(), format!("{message:?}").to_lowercase(), it.outcome)
        };
        match zone.wildcard.respond(&bytes, transport, &state).map(decode) {
            None => prop_assert!(!is_common),
            fast => prop_assert_eq!(fast, zone.respond_to_any(&bytes, transport, &state).map(decode)),
        }
    }
}
