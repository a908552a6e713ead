//! An explanation for people.

use std::fmt::{self, Display, Formatter};

use super::{AllowCheck, CertificateChoice, Explanation, FieldChanges, Outcome, UpstreamChoice};

impl Display for Explanation {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.url)?;
        if let Some(certificate) = &self.certificate {
            write!(f, "{certificate}")?;
        }
        self.rules(f)?;
        if let Some(client) = self.reported_client {
            writeln!(f, "{:<13}{client}, as reported by a trusted CDN", "client")?;
        }
        if let Some(allow) = &self.allow {
            write!(f, "{allow}")?;
        }
        self.options(f)?;
        if let Some(upstream) = &self.upstream {
            write!(f, "{upstream}")?;
        }
        if let Some(fields) = &self.fields {
            write!(f, "{fields}")?;
        }
        if self.offers_http3 {
            writeln!(
                f,
                "{:<13}offered with Alt-Svc, unless the route's options change that header",
                "HTTP/3"
            )?;
        }
        if let Some(file) = &self.error_page {
            writeln!(f, "{:<13}{}", "error page", file.display())?;
        }
        writeln!(f, "{:<13}{}", "outcome", self.outcome)
    }
}

impl Explanation {
    fn options(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let mut label = "options";
        // The allow list has a line of its own.
        for (name, value) in self.options.entries().filter(|it| it.0 != "allow") {
            let value = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            write!(f, "{label:<13}{name}: {value}")?;
            match self.capped.get(name) {
                Some(bound) => writeln!(f, ", capped at the router's {bound}")?,
                None => writeln!(f)?,
            }
            label = "";
        }
        Ok(())
    }

    fn rules(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let mut label = "rule";
        // In the order of the table: exact, then the longest suffix. The first that exists wins.
        for candidate in &self.candidates {
            let result = match (&candidate.tenant, &self.rule) {
                (None, _) => "no such rule".to_owned(),
                (Some(_), Some(rule)) if rule.host == candidate.host => {
                    let place = match (&rule.file, rule.line) {
                        (Some(file), Some(line)) => format!("{}:{line}", file.display()),
                        _ => format!("the {}", rule.source),
                    };
                    format!("tenant {}, {place}: first match, selected", rule.tenant)
                }
                (Some(tenant), Some(_)) => format!("tenant {tenant}: less specific, not selected"),
                (Some(tenant), None) => format!("tenant {tenant}: not evaluated"),
            };
            writeln!(f, "{label:<13}{:<32} {result}", candidate.host)?;
            label = "";
        }
        if let Some(rule) = &self.rule
            && !self
                .candidates
                .iter()
                .any(|it| it.host == rule.host && it.tenant.is_some())
        {
            writeln!(
                f,
                "{:<13}tenant {}, for {}",
                "owner", rule.tenant, rule.host
            )?;
        }
        Ok(())
    }
}

impl Display for CertificateChoice {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let mut label = "certificate";
        for shown in &self.shown {
            let over = if shown.expired { "EXPIRED on" } else { "until" };
            let (file, key, end) = (shown.file.display(), &shown.key, &shown.expires);
            writeln!(f, "{label:<13}{file} ({key}, {over} {end})")?;
            writeln!(f, "{:<13}  for {}", "", shown.names.join(", "))?;
            label = "";
        }
        writeln!(f, "{:<13}  reason: {}", "", self.why)
    }
}

impl Display for AllowCheck {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let ranges: Vec<_> = self.ranges.iter().map(ToString::to_string).collect();
        let verb = if self.allowed { "is" } else { "is not" };
        writeln!(
            f,
            "{:<13}client {} {verb} in [{}]",
            "allow",
            self.client,
            ranges.join(", ")
        )
    }
}

impl Display for UpstreamChoice {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let security = match &self.tls_server_name {
            Some(name) => format!("over TLS with server name {name}"),
            None if self.options.proxy_protocol => "with a PROXY protocol v2 header".to_owned(),
            None if self.protocol == "passthrough" => "without the client's address".to_owned(),
            None => "without TLS".to_owned(),
        };
        let (name, protocol) = (&self.name, self.protocol);
        writeln!(f, "{:<13}{name}: {protocol} {security}", "upstream")?;
        for (at, endpoint) in self.endpoints.iter().enumerate() {
            let weight = self
                .options
                .weights
                .get(at)
                .map(|it| format!(" (weight {it})"));
            writeln!(f, "{:<13}  {endpoint}{}", "", weight.unwrap_or_default())?;
        }
        if !self.options.names.is_empty() {
            writeln!(
                f,
                "{:<13}  DNS names: {}",
                "",
                self.options.names.join(", ")
            )?;
        }
        Ok(())
    }
}

impl Display for FieldChanges {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let trust = if self.client_is_trusted {
            "the client is a trusted proxy: its forwarding headers are kept and extended"
        } else {
            "the client is not a trusted proxy: its forwarding headers are removed"
        };
        writeln!(f, "{:<13}{trust}", "headers")?;
        // The parser has let no control bytes through.
        for line in &self.removed {
            writeln!(f, "{:<13}- {line}", "")?;
        }
        for line in &self.added {
            writeln!(f, "{:<13}+ {line}", "")?;
        }
        Ok(())
    }
}

impl Display for Outcome {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Forwarded { upgrade: None } => f.write_str("forwarded to one of the endpoints"),
            Self::Forwarded {
                upgrade: Some(protocol),
            } => write!(
                f,
                "forwarded to one of the endpoints, which may switch to {protocol}"
            ),
            Self::PassedThrough => {
                f.write_str("relayed to one of the endpoints, which terminates TLS")
            }
            Self::Relayed => f.write_str("relayed to one of the endpoints"),
            Self::Closed { why } => write!(f, "closed: {why}"),
            Self::Redirected { status, location } => {
                write!(f, "{status} to {location}: plain HTTP is never forwarded")
            }
            Self::Refused {
                status,
                reason,
                why,
            } => write!(f, "{status} ({reason}): {why}"),
            Self::AcmeChallenge => f.write_str("200: the response to an active ACME challenge"),
            Self::HandshakeRefused { why } => write!(f, "TLS handshake rejected: {why}"),
        }
    }
}
