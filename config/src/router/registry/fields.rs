//! The fields of `registry:` in `router.yaml`.

use std::marker::PhantomData;
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value as Json, json};

use super::super::fields::addresses;
use super::{EtcdStore, EtcdTls, RegistryApi, RegistryConfig, RegistryStore};
use crate::document::{Node, Value};
use crate::error::{InvalidValue, quoted};
use crate::net::kinds::{MAX_DURATION, duration, size};
use crate::net::url::https_or_loopback_url;
use crate::reader::kinds::{
    Choice, FilePath, MappingKind, PathKind, Placed, Text, choice, integer, list, mapping, placed,
    refuse_twice, text, values,
};
use crate::reader::{Fields, Kind, Mapping, Reader};

const LONGEST_BATCH: Duration = Duration::from_secs(5);
const SHORTEST_ROTATION: Duration = Duration::from_secs(60);
/// A router that was cut off for as long resumes without listing anew.
const SHORTEST_COMPACTION: Duration = Duration::from_secs(60);
/// Longest prefix of keys, in characters. It stands in front of every key of every transaction.
const MAX_PREFIX: usize = 128;

/// `registry:` with the places of its addresses, which the check for overlaps needs.
pub(in crate::router) struct ReadRegistry {
    pub config: RegistryConfig,
    pub listeners: Vec<Placed<SocketAddr>>,
}

impl Mapping for ReadRegistry {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let api = f.optional(
            "api",
            "The registry API. If unset, this router only watches the registry.",
            mapping::<ReadApi>(),
        );
        let store = f.defaulted(
            "store",
            "Where routes, zones and tokens are stored: `embedded` (a file in `state`, for a \
             single router) or `etcd`.",
            StoreKind::<RegistryConfig>::default(),
            json!("embedded"),
        );
        let state = f.defaulted(
            "state",
            "Directory for persistent state: the embedded store, or the last known routes.",
            PathKind::StateDirectory,
            json!("/var/lib/gatehouse/router"),
        );
        let batch = f.defaulted(
            "batch",
            "How long to batch further changes after publishing one. The first change is \
             published immediately. At most 5s; 0 disables batching.",
            duration()
                .within(Duration::from_millis(1), LONGEST_BATCH)
                .or_zero(),
            json!("50ms"),
        );
        let ticket_rotation = f.defaulted(
            "ticket_rotation",
            "Rotation interval for TLS session ticket keys, 1m to 24h. Sessions can be resumed \
             for at least this long.",
            duration().within(SHORTEST_ROTATION, MAX_DURATION),
            json!("6h"),
        );
        if let (Some(Some(api)), Some(RegistryStore::Embedded)) = (&api, &store)
            && api.config.client_ca.is_none()
            && api.config.operators.is_none()
        {
            let reason = InvalidValue::new("has no way to authenticate an operator").help(
                "set `client_ca`, `operators` or both: only an operator can issue the first token",
            );
            f.refuse("api", reason);
        }
        let (api, listeners) = match api? {
            Some(api) => (Some(api.config), api.listeners),
            None => (None, Vec::new()),
        };
        Some(Self {
            config: RegistryConfig {
                api,
                store: store?,
                state: state?,
                batch: batch?,
                ticket_rotation: ticket_rotation?,
            },
            listeners,
        })
    }
}

/// `registry.api` with the places of its addresses.
struct ReadApi {
    config: RegistryApi,
    listeners: Vec<Placed<SocketAddr>>,
}

impl Mapping for ReadApi {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let listeners = f.required(
            "addresses",
            "Addresses to listen on; at least one.",
            addresses(1),
        );
        let certificate = f.required(
            "certificate",
            "PEM file of the API's certificate chain.",
            FilePath,
        );
        let key = f.required(
            "key",
            "PEM file of the certificate's private key.",
            FilePath,
        );
        let client_ca = f.optional(
            "client_ca",
            "CA bundle (PEM) for verifying client certificates. If unset, only tokens are \
             accepted.",
            FilePath,
        );
        let client_crl = f.optional(
            "client_crl",
            "PEM file of certificate revocation lists (CRLs) signed by the CAs in `client_ca`. \
             Listed client certificates are rejected.",
            FilePath,
        );
        if let (Some(None), Some(Some(_))) = (&client_ca, &client_crl) {
            let reason = InvalidValue::new("has no effect without `client_ca`");
            f.refuse(
                "client_crl",
                reason
                    .help("set `client_ca` to the CAs that signed the list, or remove this field"),
            );
        }
        let operators = f.optional(
            "operators",
            "File of hashed operator tokens. Only the router's user may be able to read it.",
            FilePath,
        );
        let audit_log = f.optional(
            "audit_log",
            "File for the audit log, one JSON object per line. Entries also go to the process \
             log.",
            PathKind::LogFile,
        );
        let requests_per_second = f.defaulted(
            "requests_per_second",
            "Average request rate allowed per credential, per second.",
            integer(1..=100_000),
            json!(50),
        );
        let routes_per_tenant = f.defaulted(
            "routes_per_tenant",
            "Maximum number of routes per tenant.",
            integer(1..=1_000_000),
            json!(1_000),
        );
        let instances_per_tenant = f.defaulted(
            "instances_per_tenant",
            "Maximum number of announcing instances per tenant.",
            integer(1..=1_000_000),
            json!(1_000),
        );
        let bytes_per_tenant = f.defaulted(
            "bytes_per_tenant",
            "Maximum stored size of one tenant's routes and instances, 1MiB to 1GiB.",
            size(1 << 20, 1 << 30),
            json!("64MiB"),
        );
        let listeners = listeners?;
        Some(Self {
            config: RegistryApi {
                addresses: values(listeners.clone()),
                certificate: certificate?,
                key: key?,
                client_ca: client_ca?,
                client_crl: client_crl?,
                operators: operators?,
                audit_log: audit_log?,
                requests_per_second: u32::try_from(requests_per_second?).ok()?,
                routes_per_tenant: u32::try_from(routes_per_tenant?).ok()?,
                instances_per_tenant: u32::try_from(instances_per_tenant?).ok()?,
                bytes_per_tenant: bytes_per_tenant?,
            },
            listeners,
        })
    }
}

/// A service that has a store. Each has its own default prefix, so that they can share an etcd.
pub(crate) trait StoreUser {
    const PREFIX: &str;
}

impl StoreUser for RegistryConfig {
    const PREFIX: &str = "/gatehouse/";
}

/// The word `embedded`, or a mapping with `etcd`.
pub(crate) struct StoreKind<U> {
    word: Choice<RegistryStore>,
    mapping: MappingKind<ReadStore<U>>,
}

impl<U: StoreUser> Default for StoreKind<U> {
    fn default() -> Self {
        Self {
            word: choice(&[("embedded", RegistryStore::Embedded)]),
            mapping: mapping(),
        }
    }
}

impl<U: StoreUser> Kind for StoreKind<U> {
    type Value = RegistryStore;

    fn read(&self, node: &Node, reader: &mut Reader) -> Option<RegistryStore> {
        match &node.value {
            Value::Text(word) if word == "etcd" => {
                let reason = InvalidValue::new("`etcd` needs its endpoints and certificates")
                    .help("write `store: {etcd: {endpoints: [...], ca, certificate, key}}`");
                reader.refuse(node.position, reason);
                None
            }
            Value::Text(_) => self.word.read(node, reader),
            Value::Mapping(_) => self.mapping.read(node, reader).map(|read| read.0),
            _ => {
                reader.refuse_type(node, "`embedded` or a mapping with `etcd`");
                None
            }
        }
    }

    fn schema(&self) -> Json {
        json!({ "anyOf": [self.word.schema(), self.mapping.schema()] })
    }
}

/// `registry.store` as a mapping.
struct ReadStore<U>(RegistryStore, PhantomData<U>);

impl<U: StoreUser> Mapping for ReadStore<U> {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let etcd = f.required(
            "etcd",
            "An etcd cluster, reached over mutual TLS or on loopback.",
            mapping::<ReadEtcd<U>>(),
        );
        Some(Self(RegistryStore::Etcd(etcd?.0), PhantomData))
    }
}

struct ReadEtcd<U>(EtcdStore, PhantomData<U>);

impl<U: StoreUser> Mapping for ReadEtcd<U> {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let endpoints = f.required(
            "endpoints",
            "The https:// URLs of the etcd members. http:// is allowed only on loopback and is \
             meant for testing: every local user could then change any record.",
            list(placed(https_or_loopback_url())).of_length(1..=16),
        );
        let is_plain = |it: &Vec<Placed<String>>| it.iter().all(|it| it.value.starts_with("http:"));
        let is_plain = endpoints.as_ref().is_some_and(is_plain);
        let ca = f.required_if(
            !is_plain,
            "ca",
            "CA bundle (PEM) for verifying the members' certificates.",
            FilePath,
        );
        let certificate = f.required_if(
            !is_plain,
            "certificate",
            "PEM file of the client certificate.",
            FilePath,
        );
        let key = f.required_if(
            !is_plain,
            "key",
            "PEM file of the certificate's private key.",
            FilePath,
        );
        let prefix = f.defaulted(
            "prefix",
            "Prefix for all etcd keys.",
            key_prefix(),
            json!(U::PREFIX),
        );
        let compaction = f.defaulted(
            "compaction",
            "Interval at which etcd is compacted, up to the revision seen one \
             interval earlier; 1m to 24h. Use 0 if something else compacts etcd.",
            duration()
                .within(SHORTEST_COMPACTION, MAX_DURATION)
                .or_zero(),
            json!("10m"),
        );
        if let Some(endpoints) = &endpoints {
            let without_tls = endpoints.iter().filter(|it| it.value.starts_with("http:"));
            for endpoint in without_tls.filter(|_| !is_plain) {
                let url = quoted(&endpoint.value);
                let reason = InvalidValue::new(format!("{url} does not begin with https://"));
                f.refuse_item(
                    endpoint,
                    reason.help("the other endpoints use https://; do not mix schemes"),
                );
            }
            refuse_twice(f, endpoints, "this endpoint", |url| {
                url.to_ascii_lowercase()
            });
        }
        let tls = match (ca?, certificate?, key?) {
            (Some(ca), Some(certificate), Some(key)) if !is_plain => Some(EtcdTls {
                ca,
                certificate,
                key,
            }),
            (None, None, None) => None,
            _ => {
                let reason =
                    InvalidValue::new("sets certificates, but its endpoints do not use TLS");
                f.refuse_all(
                    reason.help("use https:// URLs, or remove `ca`, `certificate` and `key`"),
                );
                return None;
            }
        };
        let store = EtcdStore {
            endpoints: values(endpoints?),
            tls,
            prefix: prefix?,
            compaction: compaction?,
        };
        Some(Self(store, PhantomData))
    }
}

fn key_prefix() -> Text<String> {
    text("a key prefix", Some("^/([A-Za-z0-9._-]+/)+$"), |value| {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let inner = value
            .strip_prefix('/')
            .and_then(|rest| rest.strip_suffix('/'));
        let right = inner.is_some_and(|inner| {
            inner
                .split('/')
                .all(|part| !part.is_empty() && part.bytes().all(allowed))
        });
        if !right || value.len() > MAX_PREFIX {
            let help = "write for example `/gatehouse/`: letters, digits, `.`, `_` and `-` \
                            between slashes, a slash at both ends, at most 128 characters";
            let message = format!("{} is not a valid key prefix", quoted(value));
            return Err(InvalidValue::new(message).help(help));
        }
        Ok(value.to_owned())
    })
}
