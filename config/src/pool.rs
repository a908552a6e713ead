//! `pool.yaml`: the hosts that `provisioner pool` leases to clusters.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::broker::Program;
use crate::cluster::{Ssh, SshDefaults};
use crate::error::{ConfigErrors, InvalidValue};
use crate::net::kinds::{ip_address, label};
use crate::plans::Size;
use crate::reader::kinds::{PathKind, list, mapping, placed, refuse_twice, text};
use crate::reader::{self, Fields, Mapping, declare_mapping};
use crate::router::{RegistryStore, StoreKind, StoreUser};
use crate::topology;

/// Everything in `pool.yaml`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolFile {
    /// The directory of the leases.
    pub state: PathBuf,
    /// Where the leases are: in a file in `state`, or in etcd.
    pub store: RegistryStore,
    /// Reinstalls a released host. `None`: released hosts are quarantined.
    pub reimage: Option<Program>,
    /// Gives a host another size. `None`: hosts keep theirs.
    pub resize: Option<Program>,
    /// The hosts.
    pub hosts: Vec<PoolHost>,
}

declare_mapping! {
    /// A host of the pool.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct PoolHost {
        /// The host's name in the pool.
        pub name: String = required(label()),
        /// The IP address at which other nodes and the routers reach this host.
        pub address: IpAddr = required(ip_address()),
        /// The host's size.
        pub size: Size = defaulted(Size::kind(), json!("small")),
        /// The host's failure domain, such as its rack or its hypervisor. A cluster's hosts are spread over the zones.
        pub zone: Option<String> = optional(topology::name()),
        /// SSH settings for this host.
        pub ssh: Ssh = defaulted(mapping::<Ssh>(), json!({})),
        /// The host's public SSH key, until `reimage` reports another. Default: the key in the broker's known_hosts.
        pub host_key: Option<String> = optional(text("a public SSH key", None, parse_host_key)),
    }
}

impl StoreUser for PoolFile {
    const PREFIX: &str = "/gatehouse-pool/";
}

impl PoolFile {
    /// Reads `pool.yaml`. `file` names the text in errors, and relative paths are resolved against its directory.
    ///
    /// # Errors
    /// Everything that is wrong with the file, at once.
    pub fn parse(text: &str, file: &Path) -> Result<Self, ConfigErrors> {
        reader::read(text, file)
    }
}

/// Reads a public SSH key as `TYPE BASE64`, and drops its comment.
///
/// # Errors
/// If it has another form.
pub fn parse_host_key(text: &str) -> Result<String, InvalidValue> {
    let is_of = |word: &str, extra: &[u8]| {
        word.bytes()
            .all(|it| it.is_ascii_alphanumeric() || extra.contains(&it))
    };
    let mut words = text.split_whitespace();
    match (words.next(), words.next()) {
        (Some(kind), Some(key))
            if is_of(kind, b"-@.") && key.starts_with("AAAA") && is_of(key, b"+/=") =>
        {
            Ok(format!("{kind} {key}"))
        }
        _ => Err(InvalidValue::new("is not a public SSH key")
            .help("use the content of /etc/ssh/ssh_host_ed25519_key.pub")),
    }
}

impl Mapping for PoolFile {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let state = f.defaulted(
            "state",
            "Directory for the leases.",
            PathKind::StateDirectory,
            json!("/var/lib/gatehouse/pool"),
        );
        let store = f.defaulted(
            "store",
            "Where the leases are: `embedded` (a file in `state`) or `etcd` (for brokers on several hosts).",
            StoreKind::<Self>::default(),
            json!("embedded"),
        );
        let reimage = f.optional(
            "reimage",
            "The command that reinstalls a released host. Default: none, and every released host \
             is quarantined.",
            mapping::<Program>(),
        );
        let resize = f.optional(
            "resize",
            "The command that gives a host another size. Default: none, and a host serves only \
             sizes up to its own.",
            mapping::<Program>(),
        );
        let ssh = f.defaulted(
            "ssh",
            "SSH settings for all hosts. A host's own `ssh` overrides them field by field.",
            mapping::<SshDefaults>(),
            json!({}),
        );
        let hosts = f.required("hosts", "The hosts.", list(placed(mapping::<PoolHost>())));
        if let Some(hosts) = &hosts {
            refuse_twice(f, hosts, "this host's name", |it| it.name.clone());
            refuse_twice(f, hosts, "this host's address", |it| it.address);
        }
        let ssh = ssh?;
        let hosts = hosts?.into_iter().map(|it| PoolHost {
            ssh: ssh.complete(it.value.ssh),
            ..it.value
        });
        Some(Self {
            state: state?,
            store: store?,
            reimage: reimage?,
            resize: resize?,
            hosts: hosts.collect(),
        })
    }
}
