//! `router explain`: what the router does with a URL, and why.
//!
//! Pure: a snapshot and a question go in, the answer comes out. It calls the functions that the
//! request path calls (the certificate store, the request parser, the decision, the rewriting of
//! fields), so it cannot tell another story than the running router.

mod candidates;
mod question;
#[cfg(test)]
mod tests;
mod text;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::SystemTime;

use bytes::BytesMut;
use config::net::IpRange;
use config::route::{HostMatch, RoutePolicy};
use config::router::RedirectStatus;
use serde::Serialize;

pub use candidates::Candidate;
pub use question::{InvalidQuestion, Question};

use daemon::timestamp::{date, from_unix_seconds, signed_unix_seconds};

use crate::control::listing::EndpointOptions;
use crate::forward::{
    Answer, Edits, Ids, Message, allowed_upgrade, decide, passthrough_route, policy,
    reported_client,
};
use crate::route::snapshot::Snapshot;
use crate::route::{Origin, RouteTarget};
use crate::settings::ReloadableSettings;
use crate::tls::CertEntry;
use crate::wire::host::NormalizedHost;
use crate::wire::http1::FieldSlots;
use crate::wire::http1::head::{Framing, RequestHead, parse_request};
use crate::wire::http1::rewrite::{Forwarding, request_head};

/// What happens to a request, step by step; steps that are not reached are `None` or empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Explanation {
    /// The URL that was asked about, in full.
    pub url: String,
    /// How it ends.
    pub outcome: Outcome,
    /// The certificates that the client is shown one of.
    pub certificate: Option<CertificateChoice>,
    /// The rules that could take the host, in the order they are tried.
    pub candidates: Vec<Candidate>,
    /// The rule that took it.
    pub rule: Option<Rule>,
    /// The rule's allow list, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allow: Option<AllowCheck>,
    /// The client's address, if a trusted CDN reports it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reported_client: Option<IpAddr>,
    /// The rule's options.
    #[serde(skip_serializing_if = "RoutePolicy::is_empty")]
    pub options: RoutePolicy,
    /// The operator's bounds that apply in place of an option.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub capped: BTreeMap<&'static str, String>,
    /// The operator's page for the outcome's status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_page: Option<PathBuf>,
    /// Where requests go.
    pub upstream: Option<UpstreamChoice>,
    /// What is changed in the request's fields on the way.
    pub fields: Option<FieldChanges>,
    /// Whether the client is told of HTTP/3.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub offers_http3: bool,
}

/// How a request ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Outcome {
    /// Sent to an endpoint.
    Forwarded {
        /// The protocol that the connection may switch to.
        upgrade: Option<String>,
    },
    /// The connection is relayed to an endpoint, which terminates TLS.
    PassedThrough,
    /// The connection to a TCP port is relayed to an endpoint.
    Relayed,
    /// It is closed.
    Closed {
        /// For people.
        why: String,
    },
    /// Sent to https by the plain-HTTP listener.
    Redirected {
        /// 301 or 308.
        status: u16,
        /// Where to.
        location: String,
    },
    /// Answered by the plain-HTTP listener with the response to an active ACME challenge.
    AcmeChallenge,
    /// Answered by the router.
    Refused {
        /// The answer's status.
        status: u16,
        /// As logs and metrics have it.
        reason: String,
        /// The same for people.
        why: String,
    },
    /// The TLS handshake fails: there is no certificate to show, or a passthrough route rejects the client.
    HandshakeRefused {
        /// For people.
        why: String,
    },
}

/// The certificates for a server name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CertificateChoice {
    /// The server name the client sends; `None` if it sends none.
    pub sni: Option<String>,
    /// Why these.
    pub why: String,
    /// Preferred first; the client's signature algorithms decide.
    pub shown: Vec<ShownCertificate>,
}

/// One certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ShownCertificate {
    /// The file of the chain.
    pub file: PathBuf,
    /// ecdsa, ed25519 or rsa.
    pub key: String,
    /// The names it holds.
    pub names: Vec<String>,
    /// Last day of its validity.
    pub expires: String,
    /// Whether that is over.
    pub expired: bool,
}

/// A host rule and where it stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Rule {
    /// `www.example.org` or `*.example.org`.
    pub host: String,
    /// Who owns it.
    pub tenant: String,
    /// file or registry.
    pub source: &'static str,
    /// The route file, if it comes from one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<PathBuf>,
    /// Line in it, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub line: Option<usize>,
}

/// A client, checked against an allow list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct AllowCheck {
    /// The list.
    pub ranges: Vec<IpRange>,
    /// The client's address.
    pub client: IpAddr,
    /// Whether it is in the list.
    pub allowed: bool,
}

/// An upstream and its endpoints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct UpstreamChoice {
    /// Its name in the route file.
    pub name: String,
    /// http1, http2 or passthrough.
    pub protocol: &'static str,
    /// Name sent as SNI and checked, if TLS is spoken.
    pub tls_server_name: Option<String>,
    /// The addresses, one of which is chosen for each request.
    pub endpoints: Vec<SocketAddr>,
    /// More about them.
    #[serde(flatten)]
    pub options: EndpointOptions,
}

/// What becomes of the request's fields; `name: value` each.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FieldChanges {
    /// Whether the client's forwarding fields are believed and kept.
    pub client_is_trusted: bool,
    /// What the upstream gets and the client did not send.
    pub added: Vec<String>,
    /// What the client sent and the upstream does not get.
    pub removed: Vec<String>,
}

/// Explains what happens to a request under a snapshot. `now` tells which certificates are expired.
pub fn explain(snapshot: &Snapshot, question: &Question, now: SystemTime) -> Explanation {
    let mut explanation = Explanation::new(question.url());
    explanation.outcome = explanation.steps(snapshot, question, now);
    if question.https
        && let Outcome::Refused { status, .. } = explanation.outcome
    {
        let page = snapshot.settings.error_pages.get(status);
        explanation.error_page = page.map(|(page, _)| page.file.clone());
    }
    explanation.offers_http3 = snapshot.settings.http3
        && explanation.outcome == (Outcome::Forwarded { upgrade: None })
        && !snapshot.settings.is_proxy(question.client);
    explanation
}

/// Explains what happens to a client's connection to the port of a `tcp:PORT` rule.
pub fn explain_port(snapshot: &Snapshot, rule: &HostMatch, client: IpAddr) -> Explanation {
    let mut explanation = Explanation::new(rule.to_string());
    let target = snapshot.routes.get(rule);
    explanation.candidates.push(Candidate {
        host: rule.to_string(),
        tenant: target.map(|it| it.upstream.tenant.to_string()),
    });
    let routed = target.map(|it| explanation.routed(it, &snapshot.settings, client, Framing::None));
    explanation.outcome = match routed {
        Some(Ok(())) => Outcome::Relayed,
        Some(Err(answer)) => Outcome::Closed {
            why: why_refused(answer, rule.without_star()),
        },
        None => Outcome::Closed {
            why: "the port has no route".to_owned(),
        },
    };
    explanation
}

impl Explanation {
    fn new(url: String) -> Self {
        Self {
            url,
            outcome: Outcome::Forwarded { upgrade: None },
            certificate: None,
            candidates: Vec::new(),
            rule: None,
            allow: None,
            reported_client: None,
            options: RoutePolicy::default(),
            capped: BTreeMap::new(),
            error_page: None,
            upstream: None,
            fields: None,
            offers_http3: false,
        }
    }

    /// The life of a request, as `forward` has it.
    fn steps(&mut self, snapshot: &Snapshot, question: &Question, now: SystemTime) -> Outcome {
        let settings = &snapshot.settings;
        let limits = settings.head_limits();
        let bytes = question.request();
        let mut slots = FieldSlots::new();
        let parsed = parse_request(&bytes, &mut slots, &limits);

        let entry = if question.https {
            let sni = question.sni.as_deref();
            if let Some(sni) = sni
                && let Some(target) = passthrough_route(snapshot, sni)
            {
                self.find_candidates(snapshot, sni);
                return match self.routed(target, settings, question.client, Framing::None) {
                    Ok(()) => Outcome::PassedThrough,
                    Err(answer) => Outcome::HandshakeRefused {
                        why: why_refused(answer, sni),
                    },
                };
            }
            let Some(entry) = snapshot.select(sni) else {
                let why = no_certificate(sni);
                return Outcome::HandshakeRefused { why };
            };
            self.certificate = Some(certificate(&entry, sni, now));
            Some(entry.for_any_client(signed_unix_seconds(now)))
        } else {
            None
        };
        let request = match parsed {
            Ok(Some(request)) => request,
            Ok(None) => {
                let why = "the request header section is incomplete".to_owned();
                return refused(400, "incomplete-head", why);
            }
            Err(refusal) => {
                let why = format!("invalid HTTP/1.1 request: {refusal}");
                return refused(refusal.status(), refusal.reason(), why);
            }
        };
        let Some(entry) = entry else {
            return redirected(snapshot, &request);
        };
        self.find_candidates(snapshot, request.host.name);
        let reported = reported_client(
            &settings.trusted_cdns,
            question.client,
            request.all_fields(),
        );
        self.reported_client = reported.ok().flatten();
        let client = self.reported_client.unwrap_or(question.client);
        let decided = reported.and_then(|_| decide(snapshot, &entry, request.host.name));
        if let Err(answer) =
            decided.and_then(|target| self.routed(target, settings, client, request.framing))
        {
            let why = why_refused(answer, request.host.name);
            return refused(answer.status, answer.reason, why);
        }
        let upgrade = allowed_upgrade(&request, &settings.upgrades);
        let trusted = settings.trusts(question.client);
        let forwarding = Forwarding {
            client: if trusted { question.client } else { client },
            host: request.host.text,
            port: question.port,
            trusted,
        };
        let mut head = BytesMut::new();
        request_head(&request, &forwarding, upgrade, &mut head);
        // Real ones are random.
        let example = || std::array::from_fn(|at| at as u8);
        let fields = request.end_to_end_fields();
        let edits = Edits {
            ids: Ids::new(settings.tracing, trusted, fields, example).map(Into::into),
            policy: self.options.clone(),
            ..Edits::default()
        };
        edits.apply_to_head(Message::Request, &mut head, 0);
        self.fields = Some(changes(&bytes, &head, forwarding.trusted));
        Outcome::Forwarded {
            upgrade: upgrade.map(str::to_owned),
        }
    }

    fn find_candidates(&mut self, snapshot: &Snapshot, name: &str) {
        if let Ok(host) = NormalizedHost::parse(name) {
            self.candidates = candidates::of(&snapshot.routes, &host);
        }
    }

    /// Notes the rule that matched, and applies its options.
    fn routed(
        &mut self,
        target: &RouteTarget,
        settings: &ReloadableSettings,
        client: IpAddr,
        framing: Framing,
    ) -> Result<(), Answer> {
        let checked = policy::check(&target.policy, settings, client, framing);
        self.options = target.policy.clone();
        let timeouts = match target.host.port() {
            Some(_) => &settings.timeouts.for_tcp(),
            None => &settings.timeouts,
        };
        self.capped
            .extend(target.policy.capped(timeouts, &settings.limits));
        self.rule = Some(rule(target));
        self.allow = target.policy.allow.as_ref().map(|list| AllowCheck {
            ranges: list.ranges().to_vec(),
            client,
            allowed: list.contains(client),
        });
        checked?;
        if target.is_unavailable() {
            return Err(Answer::new(503, "upstream-no-endpoint"));
        }
        self.upstream = Some(upstream(target));
        Ok(())
    }
}

const NOT_ALLOWED: &str =
    "the client is not in the route's allow list; test another address with --client";

fn refused(status: u16, reason: &str, why: String) -> Outcome {
    Outcome::Refused {
        status,
        reason: reason.to_owned(),
        why,
    }
}

fn why_refused(answer: Answer, host: &str) -> String {
    match answer.status {
        400 if answer.reason == "invalid-client-address" => {
            "the trusted CDN's header does not end with an IP address".to_owned()
        }
        403 if answer.reason == "client-denied" => {
            "the client is in the route's deny list".to_owned()
        }
        403 => NOT_ALLOWED.to_owned(),
        413 => "Content-Length exceeds the route's or the router's `max_body_size`".to_owned(),
        421 if answer.reason == "host-is-passthrough" => format!(
            "{host} is a passthrough route: the client must open another connection with that name as SNI"
        ),
        421 => format!(
            "the certificate presented does not cover {host}: the client must open a new \
             connection with that name as SNI"
        ),
        404 => format!("no rule matches {host}"),
        503 => format!("{host} is in a tenant's zone, but no healthy instance announces it"),
        _ => format!("{host} is not a valid host name"),
    }
}

fn redirected(snapshot: &Snapshot, request: &RequestHead<'_, '_>) -> Outcome {
    let challenges = &snapshot.challenges;
    if challenges
        .for_request(request.method, request.path)
        .is_some()
    {
        return Outcome::AcmeChallenge;
    }
    let settings = &snapshot.settings;
    let port = match settings.https_port {
        443 => String::new(),
        port => format!(":{port}"),
    };
    let path = if request.path == "*" {
        "/"
    } else {
        request.path
    };
    Outcome::Redirected {
        status: match settings.redirect {
            RedirectStatus::MovedPermanently => 301,
            RedirectStatus::PermanentRedirect => 308,
        },
        location: format!("https://{}{port}{path}", request.host.name),
    }
}

fn no_certificate(sni: Option<&str>) -> String {
    match sni {
        Some(sni) => format!(
            "no certificate covers {sni}, and `certificates.default` sets no default for unknown \
             names"
        ),
        None => {
            "the client sends no server name (SNI), and `certificates.default` sets no default \
             for that case"
                .to_owned()
        }
    }
}

fn certificate(entry: &CertEntry, sni: Option<&str>, now: SystemTime) -> CertificateChoice {
    let host = sni.and_then(|sni| NormalizedHost::parse(sni).ok());
    let why = match (sni, host) {
        (Some(sni), Some(host)) if entry.covers(&host) => {
            let exact = |name: String| name == host.as_str();
            if entry.certificates().iter().any(|it| it.names().any(exact)) {
                format!("exact match for {sni}")
            } else {
                format!("wildcard match for {sni}")
            }
        }
        (Some(sni), _) => format!("the default, because no certificate covers {sni}"),
        (None, _) => "the default, because the client sends no server name (SNI)".to_owned(),
    };
    let shown = entry
        .certificates()
        .iter()
        .map(|it| {
            let end = from_unix_seconds(it.not_after());
            ShownCertificate {
                file: it.file().to_owned(),
                key: format!("{:?}", it.algorithm()).to_ascii_lowercase(),
                names: it.names().collect(),
                expires: date(end),
                expired: end < now,
            }
        })
        .collect();
    CertificateChoice {
        sni: sni.map(str::to_owned),
        why,
        shown,
    }
}

fn rule(target: &RouteTarget) -> Rule {
    let (source, file, line) = match &target.origin {
        Origin::File { file, position } => ("file", Some(file.to_path_buf()), Some(position.line)),
        Origin::Registry => ("registry", None, None),
    };
    Rule {
        host: target.host.to_string(),
        tenant: target.upstream.tenant.to_string(),
        source,
        file,
        line,
    }
}

fn upstream(target: &RouteTarget) -> UpstreamChoice {
    let upstream = &target.upstream;
    let tls = upstream
        .endpoints
        .iter()
        .find_map(|endpoint| endpoint.tls.as_ref());
    UpstreamChoice {
        name: upstream.name.to_string(),
        protocol: upstream.protocol.label(),
        tls_server_name: tls.map(|tls| tls.server_name.to_str().into_owned()),
        endpoints: upstream.endpoints.iter().map(|it| it.address).collect(),
        options: EndpointOptions::of(upstream),
    }
}

/// Compares the fields of two heads, each as often as it occurs.
fn changes(before: &[u8], after: &[u8], client_is_trusted: bool) -> FieldChanges {
    let lines = |head: &[u8]| -> Vec<String> {
        let text = String::from_utf8_lossy(head);
        let fields = text.split("\r\n").skip(1).filter(|line| !line.is_empty());
        fields.map(str::to_owned).collect()
    };
    let mut removed = lines(before);
    let mut added = Vec::new();
    for line in lines(after) {
        let same = |other: &String| other.eq_ignore_ascii_case(&line);
        match removed.iter().position(same) {
            Some(at) => drop(removed.remove(at)),
            None => added.push(line),
        }
    }
    FieldChanges {
        client_is_trusted,
        added,
        removed,
    }
}
