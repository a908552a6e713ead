//! Makes a host's SSH server accept only keys.

use std::collections::BTreeSet;
use std::net::IpAddr;

use agent::component::Component;

use super::{Context, empty, text};

/// sshd takes the first value of each setting, and cloud-init's file starts with 50.
pub(crate) const SSHD_CONFIG: &str = "/etc/ssh/sshd_config.d/10-gatehouse.conf";
/// A setting outside a `Match` block would yield to every later block.
pub(crate) const KEYS_ONLY: &str =
    "Match all\nPasswordAuthentication no\nKbdInteractiveAuthentication no\n";
/// Open connections stay. With socket activation no server may be running, and the next one reads the file.
pub(crate) const RELOAD: &str = "! systemctl --quiet is-active ssh || systemctl reload ssh";

/// What a host reports of its SSH server.
#[derive(Clone, Debug, Default)]
pub struct SshServer<'a> {
    /// Its ports.
    pub ports: &'a [u16],
    /// The addresses from which the host has been managed.
    pub clients: BTreeSet<IpAddr>,
    /// Whether its `AuthenticationMethods` is set, as for a second factor. Without passwords, such a server might admit nobody.
    pub has_own_methods: bool,
}

pub(crate) fn component(context: &Context<'_>) -> Option<Component> {
    (context.stack.release.is_current() && !context.ssh.has_own_methods).then(|| Component {
        files: vec![text(SSHD_CONFIG, KEYS_ONLY)],
        commands: vec![["sh", "-c", RELOAD].map(str::to_owned).into()],
        ..empty("ssh-server")
    })
}
