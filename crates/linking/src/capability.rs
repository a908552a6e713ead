//! What a binary supports, declared in an ELF note. `readelf -p .note.gatehouse BINARY` prints it.
//!
//! The provisioner reads the note, because it can neither run a bundle's binaries nor trust their version.

/// The note's owner.
pub const OWNER: &[u8] = b"Gatehouse";

/// A feature that the provisioner configures only if the bundle's binary has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Capability {
    /// The node guard blocks unlisted traffic, and can require a tunnel.
    DefaultDeny,
    /// The node guard enforces NetworkPolicies.
    NetworkPolicy,
    /// The node guard has the role `edge`, and exposes any protocol.
    EdgeRole,
    /// The registrar announces routes with a client certificate.
    MutualTls,
    /// The agent relays an OIDC provider's keys.
    Oidc,
    /// The agent renews a cluster's certificates.
    Renewal,
    /// The provisioner runs on edge hosts.
    Platform,
    /// The storage controller keeps volumes with snapshots, and the provisioner takes restore points.
    VolumeSnapshots,
    /// The storage controller enforces the backup quota, and the agent unmounts volumes at a shutdown.
    VolumeQuota,
    /// The agent binds each pod's addresses to its device, the node guard has `inbound.ssh_recovery`, and the broker reads a cluster's
    /// `brokers`. The other defaults of 0.4.0 wait for such a bundle too, so that they reach a cluster in its upgrade.
    SafeDefaults,
    /// The agent filters an API server's outgoing connections.
    EgressProxy,
    /// The broker has the setting `generation`.
    Generation,
    /// The broker revokes bindings on the operator's command.
    Unbind,
    /// Brokers replicate their backups, the pool keeps its leases in etcd, and the provisioner takes off-site backups.
    Replication,
    /// The agent closes Ingresses that would bypass a protection.
    IngressGuard,
    /// The router has the setting `https.http3`.
    Http3,
    /// The router has the setting `postgres`.
    Postgres,
    /// The router has the setting `tcp`, and the agent publishes LoadBalancer Services.
    TcpPorts,
    /// The broker has the setting `secrets_serial` and adopts clusters, and off-site backups name their platform's generation.
    SecretsSerial,
    /// The node guard has the setting `inbound.deny`.
    DenyList,
    /// The broker has the settings `oidc.authorization_parameters` and `oidc.share_refresh_token`.
    LoginOptions,
    /// The router has the setting `dns`.
    NameServer,
    /// The agent serves the keys of the broker's tokens to an API server.
    BrokerTokens,
    /// The broker knows its hosts' zones, has the OpenStack provider, and accepts plans with five masters and 100 workers.
    HostZones,
    /// The broker adopts clusters on the hosts of any provider.
    ProviderAdoption,
    /// The provisioner sends a copy of a master's scheduled backups, and the agent stores it.
    BackupCopies,
    /// The provisioner patches a platform's host from a timer, and the broker accepts the maintenance window `never`.
    Patches,
}

impl Capability {
    /// Its name in the note. Released binaries contain it, so it must never change.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::DefaultDeny => "default-deny",
            Self::NetworkPolicy => "network-policy",
            Self::EdgeRole => "edge-role",
            Self::MutualTls => "mutual-tls",
            Self::Oidc => "oidc",
            Self::Renewal => "renewal",
            Self::Platform => "platform",
            Self::VolumeSnapshots => "volume-snapshots",
            Self::VolumeQuota => "volume-quota",
            Self::SafeDefaults => "safe-defaults",
            Self::EgressProxy => "egress-proxy",
            Self::Generation => "generation",
            Self::Unbind => "unbind",
            Self::Replication => "replication",
            Self::IngressGuard => "ingress-guard",
            Self::Http3 => "http3",
            Self::Postgres => "postgres",
            Self::TcpPorts => "tcp-ports",
            Self::SecretsSerial => "secrets-serial",
            Self::DenyList => "deny-list",
            Self::LoginOptions => "login-options",
            Self::NameServer => "name-server",
            Self::BrokerTokens => "tokens",
            Self::HostZones => "host-zones",
            Self::ProviderAdoption => "provider-adoption",
            Self::BackupCopies => "backup-copies",
            Self::Patches => "patches",
        }
    }
}

/// An ELF note whose descriptor is a list of NUL-terminated names.
#[repr(C)]
pub struct Note {
    owner_bytes: u32,
    names_bytes: u32,
    kind: u32,
    owner: [u8; 12],
    names: [u8; 256],
}

impl Note {
    /// Does not compile if the names are too long.
    #[must_use]
    pub const fn new(mut capabilities: &[Capability]) -> Self {
        let (mut owner, mut names) = ([0; _], [0; _]);
        append(&mut owner, OWNER);
        let mut free = names.as_mut_slice();
        while let [first, rest @ ..] = capabilities {
            free = append(free, first.name().as_bytes());
            capabilities = rest;
        }
        Self {
            owner_bytes: OWNER.len() as u32 + 1,
            names_bytes: names.len() as u32,
            kind: 1,
            owner,
            names,
        }
    }
}

/// Returns what is left of a zeroed buffer after the text and its NUL.
const fn append<'a>(buffer: &'a mut [u8], text: &[u8]) -> &'a mut [u8] {
    buffer.split_at_mut(text.len()).0.copy_from_slice(text);
    buffer.split_at_mut(text.len() + 1).1
}

/// Declares these variants of [`Capability`], in a binary's `main.rs`.
#[macro_export]
macro_rules! capabilities {
    ($($name:ident),+) => {
        // SAFETY: the section is read-only data that no code runs or writes, and `Note` has the layout of an ELF note.
        #[unsafe(link_section = ".note.gatehouse")]
        #[used]
        static CAPABILITIES: $crate::capability::Note =
            $crate::capability::Note::new(&[$($crate::capability::Capability::$name),+]);
    };
}
