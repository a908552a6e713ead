//! Replays the corpus of the fuzz targets (`router/fuzz/corpus/<target>/`) as plain tests.
//!
//! A file whose name begins with `refused-<reason>`, `accepted` or `incomplete` also states the
//! verdict; what follows a dot only tells files apart. Files that the fuzzer found have other names.

use std::path::Path;

use config::cluster::ClusterSpec;
use config::guard::{GuardConfig, PeerFile};
use config::registrar::RegistrarConfig;
use config::route::RouteFile;
use config::router::RouterConfig;
use router::wire::http1::FieldSlots;
use router::wire::http1::body::{BodyDecoder, Event};
use router::wire::http1::fuzz;
use router::wire::http1::head::{Framing, HeadLimits, parse_request};
use router::wire::http1::response::{RequestKind, parse_response};
use router::wire::proxy_protocol;

/// The limits that the invariants use.
const LIMITS: HeadLimits = HeadLimits {
    bytes: 2048,
    fields: 80,
};

#[test]
fn request_heads() {
    replay(
        "request_head",
        fuzz::request_head,
        |data| match parse_request(data, &mut FieldSlots::new(), &LIMITS) {
            Ok(Some(_)) => "accepted".into(),
            Ok(None) => "incomplete".into(),
            Err(refusal) => format!("refused-{}", refusal.reason()),
        },
    );
}

#[test]
fn response_heads() {
    replay("response_head", fuzz::response_head, |data| {
        let kind = match data[0] {
            b'H' => RequestKind::Head,
            b'C' => RequestKind::Connect,
            _ => RequestKind::Other,
        };
        match parse_response(&data[1..], &mut FieldSlots::new(), &LIMITS, kind) {
            Ok(Some(_)) => "accepted".into(),
            Ok(None) => "incomplete".into(),
            Err(fault) => format!("refused-{}", fault.reason()),
        }
    });
}

#[test]
fn chunked_bodies() {
    replay("chunked_body", fuzz::chunked_body, |mut data| {
        let mut decoder = BodyDecoder::request(Framing::Chunked);
        loop {
            match decoder.decode(data) {
                Ok(decoded) => match decoded.event {
                    Event::End => return "accepted".into(),
                    Event::NeedMore => return "incomplete".into(),
                    _ => data = &data[decoded.consumed..],
                },
                Err(fault) => return format!("refused-{}", fault.reason()),
            }
        }
    });
}

#[test]
fn configs() {
    let parse = |data: &[u8]| {
        if let Ok(text) = std::str::from_utf8(data) {
            config::fuzz_parse(text);
        }
    };
    replay("config", parse, |data| {
        let Ok(text) = std::str::from_utf8(data) else {
            return "refused-config".into();
        };
        let file = Path::new("corpus.yaml");
        let accepted = [
            RouterConfig::parse(text, file).is_ok(),
            RouteFile::parse(text, file).is_ok(),
            GuardConfig::parse(text, file).is_ok(),
            PeerFile::parse(text, file).is_ok(),
            RegistrarConfig::parse(text, file).is_ok(),
            ClusterSpec::parse(text, file).is_ok(),
        ];
        match accepted.contains(&true) {
            true => "accepted".into(),
            false => "refused-config".into(),
        }
    });
}

#[test]
fn pem_files() {
    let parse = |data: &[u8]| {
        certificates::pem::fuzz(data);
    };
    replay("pem", parse, |data| {
        let verdict = match certificates::pem::fuzz(data) {
            true => "accepted",
            false => "refused-pem",
        };
        verdict.into()
    });
}

#[test]
fn http3_streams() {
    use router::wire::http3::fuzz::stream;
    replay("http3_stream", |data| drop(stream(data)), stream);
}

#[test]
fn dns_queries() {
    fn verdict(data: &[u8]) -> String {
        match router::wire::dns::fuzz(data) {
            true => "accepted".into(),
            false => "refused-other".into(),
        }
    }
    replay("dns_query", |data| drop(verdict(data)), verdict);
}

#[test]
fn header_blocks() {
    let parse = |data: &[u8]| {
        router::wire::hpack::fuzz(data);
    };
    replay(
        "header_block",
        parse,
        |data| match router::wire::hpack::fuzz(data) {
            true => "accepted".into(),
            false => "refused-no-path".into(),
        },
    );
}

#[test]
fn proxy_headers() {
    replay(
        "proxy_header",
        proxy_protocol::fuzz,
        |data| match proxy_protocol::parse(data) {
            Ok(Some(_)) => "accepted".into(),
            Ok(None) => "incomplete".into(),
            Err(invalid) => format!("refused-{}", invalid.reason()),
        },
    );
}

fn replay(target: &str, invariants: fn(&[u8]), verdict: fn(&[u8]) -> String) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("fuzz/corpus")
        .join(target);
    let mut stated = 0;
    for entry in std::fs::read_dir(&folder).expect("the corpus is in the repository") {
        let path = entry.expect("a readable folder").path();
        let data = std::fs::read(&path).expect("a readable file");
        let name = path
            .file_name()
            .expect("a name")
            .to_string_lossy()
            .into_owned();
        // Shown only when an invariant panics.
        eprintln!("{target}/{name}");
        invariants(&data);
        let expected = if name.starts_with("accepted") {
            "accepted"
        } else if name.starts_with("incomplete") {
            "incomplete"
        } else if name.starts_with("refused-") {
            name.split('.')
                .next()
                .expect("split gives at least one part")
        } else {
            continue;
        };
        assert_eq!(verdict(&data), expected, "{target}/{name}");
        stated += 1;
    }
    assert!(stated > 10, "no corpus in {}", folder.display());
}
