//! The fields of `registrar.yaml`, and what must fit together in it.

use std::time::Duration;

use serde_json::json;

use super::{Announcement, Check, Credentials, Probe, RegistrarConfig};
use crate::announcement::{MOST_ROUTES, TTL_SECONDS};
use crate::error::{InvalidValue, quoted};
use crate::net::kinds::{duration, ip_range, label, socket_address};
use crate::net::url::{https_url, url};
use crate::reader::kinds::{
    Boolean, FilePath, Placed, choice, integer, list, mapping, placed, refuse_twice, text, values,
};
use crate::reader::{Fields, Mapping};
use crate::route::{
    Endpoint, HostMatch, RoutePolicy, UpstreamProtocol, needs_passthrough, not_with_passthrough,
    refuse_terminated_tls,
};

impl Mapping for RegistrarConfig {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let tenant = f.required(
            "tenant",
            "The tenant that owns the announced routes.",
            label(),
        );
        let instance = f.optional(
            "instance",
            "This instance's name, unique within the tenant. Default: the host name.",
            label(),
        );
        let registries = f.required(
            "registries",
            "The https:// URLs of all registries. Each is tried.",
            list(placed(https_url())).of_length(1..=16),
        );
        let ca = f.optional(
            "ca",
            "CA bundle (PEM) for verifying the registries' certificates. Default: the system's \
             CAs.",
            FilePath,
        );
        let credentials = f.required(
            "credentials",
            "The tenant's credentials: `certificate` and `key`, or `token`.",
            mapping::<Credentials>(),
        );
        let [shortest, longest] = [TTL_SECONDS.start(), TTL_SECONDS.end()]
            .map(|&seconds| Duration::from_secs(seconds.into()));
        let ttl = f.defaulted(
            "ttl",
            "How long after its last renewal an announcement expires, 5s to 1h.",
            duration().within(shortest, longest),
            json!("60s"),
        );
        let renew = f.defaulted(
            "renew",
            "Interval between renewals; at most half of `ttl`.",
            duration().within(Duration::from_secs(1), longest),
            json!("20s"),
        );
        let admin = f.optional(
            "admin",
            "Listen address for metrics and health checks. Default: disabled.",
            placed(socket_address()),
        );
        let admin_allow = f.optional(
            "admin_allow",
            "Addresses or CIDR ranges that may connect to `admin`, besides the host itself. Required unless `admin` is a loopback address.",
            list(ip_range()).of_length(1..=256),
        );
        let routes = f.required(
            "routes",
            "The routes to announce, 1 to 32.",
            list(placed(mapping::<Announcement>())).of_length(1..=MOST_ROUTES),
        );
        if let (Some(admin), Some(Some(_))) = (&admin, &admin_allow)
            && admin.as_ref().is_none_or(|it| it.value.ip().is_loopback())
        {
            let reason = InvalidValue::new("has no effect unless other hosts can reach `admin`");
            f.refuse(
                "admin_allow",
                reason.help("set `admin` to an address of this host, or remove the field"),
            );
        }
        if let (Some(Some(admin)), Some(None)) = (&admin, &admin_allow)
            && !admin.value.ip().is_loopback()
        {
            let message = format!("{} is not a loopback address", admin.value.ip());
            let help = "list the allowed sources in `admin_allow`, or use 127.0.0.1 or [::1]";
            f.refuse_item(admin, InvalidValue::new(message).help(help));
        }
        if let Some(registries) = &registries {
            refuse_twice(f, registries, "this registry", |url| {
                url.to_ascii_lowercase()
            });
        }
        if let Some(routes) = &routes {
            refuse_twice(f, routes, "this route", |route| {
                (route.host.clone(), route.endpoint)
            });
            refuse_discord(f, routes);
        }
        if let (Some(ttl), Some(renew)) = (ttl, renew)
            && renew > ttl / 2
        {
            let reason = InvalidValue::new("must be at most half of `ttl`");
            f.refuse(
                "renew",
                reason.help("one lost renewal must not withdraw the route"),
            );
        }
        Some(Self {
            tenant: tenant?,
            instance: instance?,
            registries: values(registries?),
            ca: ca?,
            credentials: credentials?,
            ttl: ttl?,
            renew: renew?,
            admin: admin?.map(|admin| admin.value),
            admin_allow: admin_allow?.unwrap_or_default(),
            routes: values(routes?),
        })
    }
}

/// The registry keeps one record for each name that an instance announces: endpoints are several
/// in it, what is spoken towards them is not.
fn refuse_discord(f: &mut Fields<'_>, routes: &[Placed<Announcement>]) {
    for (index, later) in routes.iter().enumerate() {
        let spoken =
            |it: &Announcement| (it.protocol, it.tls.clone(), it.shared, it.policy.clone());
        let discord = routes[..index].iter().find(|earlier| {
            earlier.value.host == later.value.host && spoken(&earlier.value) != spoken(&later.value)
        });
        if let Some(earlier) = discord {
            let reason = InvalidValue::new(format!(
                "{} is announced with different settings in line {}",
                quoted(&later.value.host.to_string()),
                earlier.position.line
            ));
            let help = "endpoints of one host may differ only in `endpoint`, `weight` and `check`";
            f.refuse_item(later, reason.help(help));
        }
    }
}

impl Mapping for Credentials {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let certificate = f.optional(
            "certificate",
            "PEM file of the client certificate chain.",
            FilePath,
        );
        let key = f.optional("key", "PEM file of the client's private key.", FilePath);
        let token = f.optional("token", "File that contains a bearer token.", FilePath);
        match (certificate?, key?, token?) {
            (Some(certificate), Some(key), None) => Some(Self::Certificate { certificate, key }),
            (None, None, Some(token)) => Some(Self::Token(token)),
            (_, _, Some(_)) => {
                f.refuse(
                    "token",
                    InvalidValue::new("cannot be combined with a certificate or key")
                        .help("set either `certificate` and `key`, or `token`"),
                );
                None
            }
            _ => {
                f.refuse_all(
                    InvalidValue::new("is incomplete")
                        .help("set either `certificate` and `key`, or `token`"),
                );
                None
            }
        }
    }
}

impl Mapping for Announcement {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let host = f.required(
            "host",
            "The host rule: an exact host name, or a wildcard followed by a suffix.",
            HostMatch::kind(),
        );
        let endpoint = f.required(
            "endpoint",
            "The address and port at which routers reach this instance.",
            placed(socket_address()),
        );
        let protocol = UpstreamProtocol::fields(f);
        let tls = f.optional(
            "tls",
            "TLS settings for connections to the endpoint. Default: plain HTTP.",
            mapping(),
        );
        let shared = f.defaulted(
            "shared",
            "Whether other tenants may own more specific names under this wildcard.",
            Boolean,
            json!(false),
        );
        let policy = RoutePolicy::fields(f);
        if protocol.is_some_and(UpstreamProtocol::is_passthrough) {
            for option in policy.iter().flat_map(|it| it.http_only()) {
                f.refuse(option, not_with_passthrough());
            }
        }
        let weight = Endpoint::weight(f);
        let check = f.required("check", "The endpoint's health check.", mapping::<Check>());
        if protocol.is_some_and(UpstreamProtocol::is_passthrough) {
            refuse_terminated_tls(f, tls.as_ref().and_then(Option::as_ref));
        } else if protocol.is_some() && host.as_ref().is_some_and(|it| it.port().is_some()) {
            f.refuse("host", needs_passthrough());
        }
        if let Some(endpoint) = &endpoint
            && endpoint.value.ip().is_unspecified()
        {
            let reason = InvalidValue::new("is not an address that routers can reach");
            f.refuse_item(endpoint, reason.help("write this instance's own address"));
        }
        Some(Self {
            host: host?,
            endpoint: endpoint?.value,
            protocol: protocol?,
            tls: tls?,
            shared: shared?,
            policy: policy?,
            weight: weight?,
            check: check?,
        })
    }
}

/// The word that says which probe is meant.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ProbeWord {
    Tcp,
    Http,
    Script,
}

impl Mapping for Check {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let word = f.required(
            "kind",
            "The type of check: a TCP connection, an HTTP GET or a command.",
            choice(&[
                ("tcp", ProbeWord::Tcp),
                ("http", ProbeWord::Http),
                ("script", ProbeWord::Script),
            ]),
        );
        let address = f.optional(
            "address",
            "For `tcp`: the address to connect to. Default: the endpoint.",
            socket_address(),
        );
        let url = f.optional(
            "url",
            "For `http`: the URL to GET. Status 200 to 399 is healthy.",
            url(),
        );
        let command = f.optional(
            "command",
            "For `script`: an absolute path and arguments, run without a shell. Exit code 0 is \
             healthy.",
            list(text("an argument", None, argument)).of_length(1..=64),
        );
        let interval = f.defaulted(
            "interval",
            "Time from the start of one check to the start of the next.",
            duration(),
            json!("5s"),
        );
        let timeout = f.defaulted("timeout", "Timeout for one check.", duration(), json!("2s"));
        let failures = f.defaulted(
            "failures",
            "Consecutive failures before the route is withdrawn. After timeouts, it stays as a last resort. With the defaults this takes 5 \
             to 10 s.",
            integer(1..=100),
            json!(2),
        );
        let successes = f.defaulted(
            "successes",
            "Consecutive successes before an unhealthy route is announced again. At startup, the \
             first result decides.",
            integer(1..=100),
            json!(1),
        );
        if let (Some(interval), Some(timeout)) = (interval, timeout)
            && timeout > interval
        {
            f.refuse("timeout", InvalidValue::new("must be at most `interval`"));
        }
        if let Some(Some(command)) = &command
            && !command[0].starts_with('/')
        {
            let reason =
                InvalidValue::new(format!("{} is not an absolute path", quoted(&command[0])));
            f.refuse("command", reason);
        }
        let (word, address, url, command) = (word?, address?, url?, command?);
        for (name, given, its) in [
            ("address", address.is_some(), ProbeWord::Tcp),
            ("url", url.is_some(), ProbeWord::Http),
            ("command", command.is_some(), ProbeWord::Script),
        ] {
            if given && word != its {
                f.refuse(
                    name,
                    InvalidValue::new("does not apply to this kind of check"),
                );
            }
        }
        let probe = match (word, url, command) {
            (ProbeWord::Tcp, ..) => Probe::Tcp { address },
            (ProbeWord::Http, Some(url), _) => Probe::Http { url },
            (ProbeWord::Script, _, Some(command)) => Probe::Script { command },
            (ProbeWord::Http, None, _) => {
                f.refuse_all(InvalidValue::new("a check of kind `http` needs `url`"));
                return None;
            }
            (ProbeWord::Script, _, None) => {
                f.refuse_all(InvalidValue::new(
                    "a check of kind `script` needs `command`",
                ));
                return None;
            }
        };
        Some(Self {
            probe,
            interval: interval?,
            timeout: timeout?,
            failures: u32::try_from(failures?).ok()?,
            successes: u32::try_from(successes?).ok()?,
        })
    }
}

fn argument(value: &str) -> Result<String, InvalidValue> {
    Ok(value.to_owned())
}
