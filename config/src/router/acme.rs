//! `acme:` in `router.yaml`: automatic certificates (RFC 8555).

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;

use super::{RegistryConfig, RegistryStore, RouterConfig, is_in_zone};
use crate::error::{InvalidValue, quoted};
use crate::net::HostName;
use crate::net::kinds::duration;
use crate::net::url::https_url_with_path;
use crate::reader::kinds::{
    FilePath, choice, integer, list, mapping, placed, refuse_twice, text, values,
};
use crate::reader::{Fields, Mapping, declare_mapping};
use crate::route::HostMatch;

declare_mapping! {
    /// `acme:`.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct AcmeConfig {
        /// The CA's ACME directory URL. By setting it you accept the CA's terms of service.
        pub directory: String = required(https_url_with_path()),
        /// Contact address of the ACME account.
        pub email: Option<String> = optional(text("an email address", Some("^[^@\\s]+@[^@\\s]+$"), email)),
        /// CA bundle (PEM) that verifies the ACME server, for a private CA. Defaults to the system's CA bundle.
        pub ca: Option<PathBuf> = optional(FilePath),
        /// Challenge types for the names of routes: http-01, tls-alpn-01 or dns-01. After a failed order the next one is used.
        pub challenges: Vec<ChallengeKind> =
            defaulted(list(placed(choice(&ChallengeKind::NAMES))).of_length(1..=3), json!(["http-01", "tls-alpn-01"])) => values(challenges?),
        /// External account binding (EAB), for CAs that require it.
        pub external_account: Option<ExternalAccount> = optional(mapping::<ExternalAccount>()),
        /// The DNS-01 challenge, which wildcard certificates require.
        pub dns: Option<AcmeDns> = optional(mapping::<AcmeDns>()),
        /// File with the key that encrypts private keys in the store: 64 hexadecimal digits, the same on every router. Required
        /// with etcd; otherwise it is generated in the state directory.
        pub encryption_key: Option<PathBuf> = optional(FilePath),
        /// How much of the CA's rate limits tenants may use.
        pub limits: AcmeLimits = defaulted(mapping::<AcmeLimits>(), json!({})),
        /// A second CA, for orders that the primary CA does not complete.
        pub fallback: Option<AcmeFallback> = optional(mapping::<AcmeFallback>()),
    }
    check(f) {
        if let (Some(directory), Some(Some(fallback))) = (&directory, &fallback)
            && *directory == fallback.directory
        {
            let reason = InvalidValue::new("has the same `directory` as the primary CA");
            f.refuse(
                "fallback",
                reason.help("name another CA, or remove `fallback`"),
            );
        }
        if let Some(challenges) = &challenges {
            refuse_twice(f, challenges, "this challenge type", |kind| *kind);
            let by_dns = challenges
                .iter()
                .find(|it| it.value == ChallengeKind::Dns01);
            let lacks_hook = dns.as_ref().is_some_and(|dns| dns.iter().all(|it| it.command.is_none()));
            if let Some(item) = by_dns.filter(|_| lacks_hook) {
                f.refuse_item(
                    item,
                    InvalidValue::new("dns-01 requires `acme.dns.command`"),
                );
            }
        }
    }
}

declare_mapping! {
    /// `acme.fallback`.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct AcmeFallback {
        /// The fallback CA's ACME directory URL. By setting it you accept its terms of service.
        pub directory: String = required(https_url_with_path()),
        /// CA bundle (PEM) that verifies its ACME server. Defaults to the system's CA bundle.
        pub ca: Option<PathBuf> = optional(FilePath),
        /// External account binding (EAB), if the fallback CA requires it.
        pub external_account: Option<ExternalAccount> = optional(mapping::<ExternalAccount>()),
        /// How long the primary CA may fail first. Urgent renewals do not wait. 1s to 24h.
        pub after: Duration = defaulted(duration().within(Duration::from_secs(1), Duration::from_secs(24 * 3600)), json!("1h")),
    }
}

/// How control of a name is proved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChallengeKind {
    /// RFC 8555, section 8.3.
    Http01,
    /// RFC 8737.
    TlsAlpn01,
    /// RFC 8555, section 8.4.
    Dns01,
}

declare_mapping! {
    /// `acme.external_account`.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct ExternalAccount {
        /// The key identifier that the CA gave you.
        pub key_id: String = required(text("a key identifier", None, |value| Ok(value.to_owned()))),
        /// File with the HMAC key that the CA gave you, in base64url.
        pub hmac_key: PathBuf = required(FilePath),
    }
}

declare_mapping! {
    /// `acme.dns`.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct AcmeDns {
        /// The hook: an absolute path and arguments, run without a shell. The router appends `present` or `cleanup`, the name
        /// of the TXT record, and its value. Records in a zone that the routers serve need no hook.
        pub command: Option<Vec<String>> = optional(list(text("an argument", None, |value| Ok(value.to_owned()))).of_length(1..=64)),
        /// Names and wildcards (*.example.org) that get a certificate by DNS-01, with or without a route.
        pub names: Vec<HostMatch> =
            defaulted(list(placed(text("a name or wildcard", None, certificate_name))).of_length(0..=100), json!([])) => values(names?),
        /// Timeout for one run of the hook. 1s to 1h.
        pub timeout: Duration = defaulted(duration().within(Duration::from_secs(1), Duration::from_secs(3600)), json!("5m")),
    }
    check(f) {
        if let Some(Some(command)) = &command
            && !command[0].starts_with('/')
        {
            let message = format!("{} is not an absolute path", quoted(&command[0]));
            f.refuse("command", InvalidValue::new(message));
        }
        if let Some(names) = &names {
            refuse_twice(f, names, "this name", Clone::clone);
        }
    }
}

/// `acme.limits`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcmeLimits {
    /// A tenant's orders in 3 hours: this many for new names, and as many for renewals.
    pub orders_per_tenant: u32,
    /// A tenant's certificates for new names in 7 days.
    pub certificates_per_tenant: u32,
    /// Orders for new names in 3 hours, of all tenants together.
    pub new_orders: u32,
    /// The same as `orders_per_tenant` for all tenants of one owner together; see [`Self::orders_of_owner`].
    pub orders_per_owner: Option<u32>,
}

impl AcmeLimits {
    /// `orders_per_owner`, or its default: a quarter of `new_orders`, and at least `orders_per_tenant`.
    #[must_use]
    pub fn orders_of_owner(self) -> u32 {
        self.orders_per_owner
            .unwrap_or(self.orders_per_tenant.max(self.new_orders / 4))
    }
}

impl RouterConfig {
    /// The directory of the certificate cache and, unless others are configured, of the ACME store
    /// and its key.
    #[must_use]
    pub fn acme_state(&self) -> PathBuf {
        self.state().join("acme")
    }
}

impl AcmeConfig {
    /// The entries of `dns.names`.
    #[must_use]
    pub fn dns_names(&self) -> &[HostMatch] {
        self.dns.as_ref().map_or(&[], |dns| &dns.names)
    }

    /// Whether a certificate for one of `dns.names` covers a host rule.
    #[must_use]
    pub fn dns_covers(&self, rule: &HostMatch) -> bool {
        self.dns_names().iter().any(|name| name.covers(rule))
    }

    /// Whether a route with this rule gets a certificate. A wildcard needs an entry in `dns.names`.
    #[must_use]
    pub fn provides_for(&self, rule: &HostMatch) -> bool {
        matches!(rule, HostMatch::Exact(_)) || self.dns_covers(rule)
    }

    /// The reason why one of `dns.names` could not be validated, if the routers serve only this zone.
    pub(crate) fn missing_hook(&self, served: Option<&HostName>) -> Option<InvalidValue> {
        let dns = self.dns.as_ref().filter(|dns| dns.command.is_none())?;
        let is_outside =
            |name: &&HostMatch| served.is_none_or(|zone| !is_in_zone(&name.to_string(), zone));
        let condition = match dns.names.iter().find(is_outside) {
            Some(name) => format!("the routers do not serve the zone of {name}"),
            None if served.is_none() => "the routers serve no zone".to_owned(),
            None => return None,
        };
        let reason = InvalidValue::new(format!("`acme.dns.command` is missing, and {condition}"));
        Some(reason.help("name a hook there, or let the routers serve the zone with `dns`"))
    }

    /// Rejects what does not fit the other sections of the file.
    pub(super) fn check_beside(
        &self,
        f: &mut Fields<'_>,
        has_http: bool,
        registry: Option<&RegistryConfig>,
    ) {
        if !has_http && self.challenges == [ChallengeKind::Http01] {
            let reason = InvalidValue::new("http-01 requires an address in `http.addresses`");
            f.refuse("acme", reason);
        }
        let is_etcd = registry.is_some_and(|it| matches!(it.store, RegistryStore::Etcd(_)));
        if is_etcd && self.encryption_key.is_none() {
            let reason = InvalidValue::new("`acme.encryption_key` is required with etcd").help(
                "write the output of `openssl rand -hex 32` to a file, and copy it to every router",
            );
            f.refuse("acme", reason);
        }
    }
}

impl ChallengeKind {
    const NAMES: [(&'static str, Self); 3] = [
        ("http-01", Self::Http01),
        ("tls-alpn-01", Self::TlsAlpn01),
        ("dns-01", Self::Dns01),
    ];

    /// Its name in the protocol and in `router.yaml`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        Self::NAMES[self as usize].0
    }
}

impl Mapping for AcmeLimits {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let mut limit = |name, about, default: u32| {
            let value = f.defaulted(name, about, integer(1..=1_000_000), json!(default));
            u32::try_from(value?).ok()
        };
        let orders_per_tenant = limit(
            "orders_per_tenant",
            "Orders of one tenant per 3 hours, failed ones included. New names and renewals are \
             counted separately.",
            30,
        );
        let certificates_per_tenant = limit(
            "certificates_per_tenant",
            "Certificates for new names of one tenant per 7 days.",
            20,
        );
        let new_orders = limit(
            "new_orders",
            "Orders for new names per 3 hours, of all tenants together. The rest of the CA's limit \
             is left for renewals.",
            150,
        );
        let orders_per_owner = f.optional(
            "orders_per_owner",
            "The same as `orders_per_tenant` for all tenants of one owner together. Default: a quarter of \
             `new_orders`, and at least `orders_per_tenant`.",
            integer(1..=1_000_000),
        );
        Some(Self {
            orders_per_owner: orders_per_owner?.and_then(|it| u32::try_from(it).ok()),
            orders_per_tenant: orders_per_tenant?,
            certificates_per_tenant: certificates_per_tenant?,
            new_orders: new_orders?,
        })
    }
}

/// One address, without the header fields that a `mailto:` URL may have (RFC 8555, section 7.3).
fn email(value: &str) -> Result<String, InvalidValue> {
    let plain = |part: &str| {
        let allowed = |byte: u8| byte.is_ascii_graphic() && !b"@,?:<>".contains(&byte);
        !part.is_empty() && part.bytes().all(allowed)
    };
    match value.split_once('@') {
        Some((user, domain)) if plain(user) && plain(domain) => Ok(value.to_owned()),
        _ => Err(
            InvalidValue::new(format!("{} is not an email address", quoted(value)))
                .help("write one address, such as `ops@example.org`"),
        ),
    }
}

fn certificate_name(value: &str) -> Result<HostMatch, InvalidValue> {
    match HostMatch::parse(value)? {
        HostMatch::Suffix(suffix) if !suffix.starts_with('.') => {
            let parent = suffix.split_once('.').map_or("", |(_, parent)| parent);
            let message = format!("a certificate cannot list {}", quoted(value));
            Err(InvalidValue::new(message).help(format!("write `*.{parent}`, which covers it")))
        }
        HostMatch::Port(_) => Err(InvalidValue::new("a certificate cannot list a port")),
        name => Ok(name),
    }
}
