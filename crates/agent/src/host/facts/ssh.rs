//! How SSH arrives at this host. The operator's side cannot know: bastions, NAT and its SSH configuration are in between.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;

use super::super::run;

/// The fields of [`Setup`](crate::facts::Setup) that concern SSH.
pub(super) struct SshFacts {
    pub ports: Vec<u16>,
    pub client: Option<IpAddr>,
    pub has_own_methods: bool,
    pub accepts_passwords: bool,
}

pub(super) fn look() -> SshFacts {
    let settings = run::system(&["sshd", "-T"], 10).unwrap_or_default();
    let mut ports = configured_ports(&settings);
    // sudo removes the variable from its child's environment.
    let mut ancestors = std::iter::successors(Some(std::process::id()), |it| parent(*it));
    let found =
        ancestors.find_map(|pid| connection(&fs::read(format!("/proc/{pid}/environ")).ok()?));
    // With socket activation or another server, the configuration does not have this port.
    ports.extend(found.map(|(_, port)| port));
    SshFacts {
        ports: Vec::from_iter(ports),
        client: found.map(|(client, _)| client),
        has_own_methods: methods(&settings) != "any",
        accepts_passwords: accepts_passwords(&settings),
    }
}

/// The alternatives of `AuthenticationMethods`, each a list of methods that must all succeed.
fn methods(settings: &str) -> &str {
    let mut lines = settings.lines();
    lines
        .find_map(|it| it.strip_prefix("authenticationmethods "))
        .unwrap_or("any")
}

fn accepts_passwords(settings: &str) -> bool {
    let is_on = |it| {
        [
            "passwordauthentication yes",
            "kbdinteractiveauthentication yes",
        ]
        .contains(&it)
    };
    settings.lines().any(is_on)
        && methods(settings)
            .split(' ')
            .any(|it| !it.contains("publickey"))
}

fn parent(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status
        .lines()
        .find_map(|it| it.strip_prefix("PPid:"))?
        .trim()
        .parse()
        .ok()
}

fn configured_ports(settings: &str) -> BTreeSet<u16> {
    let addresses = settings
        .lines()
        .filter_map(|it| it.strip_prefix("listenaddress ")?.split(' ').next());
    addresses
        .filter_map(|it| it.rsplit_once(':')?.1.parse().ok())
        .collect()
}

/// The client's address and the server's port (ssh(1), "ENVIRONMENT").
fn connection(environment: &[u8]) -> Option<(IpAddr, u16)> {
    let value = environment
        .split(|it| *it == 0)
        .find_map(|it| it.strip_prefix(b"SSH_CONNECTION="))?;
    let [client, _, _, port] = str::from_utf8(value).ok()?.split(' ').collect::<Vec<_>>()[..]
    else {
        return None;
    };
    let client: IpAddr = client.split('%').next()?.parse().ok()?;
    Some((client.to_canonical(), port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_beside_a_key_is_a_second_factor() {
        for (password, interactive, methods, is_enough) in [
            ("yes", "no", "any", true),
            ("no", "yes", "any", true),
            ("no", "no", "any", false),
            ("yes", "no", "publickey,password", false),
            ("yes", "no", "publickey password", true),
        ] {
            let settings = format!(
                "passwordauthentication {password}\nkbdinteractiveauthentication {interactive}\nauthenticationmethods {methods}\n"
            );
            assert_eq!(accepts_passwords(&settings), is_enough, "{settings}");
        }
    }

    #[test]
    fn ports_come_from_the_listen_addresses_and_the_connection() {
        let settings =
            "port 22\nlistenaddress [::]:2222\nlistenaddress 10.0.0.1:22022 rdomain blue\n";
        assert_eq!(configured_ports(settings), [2222, 22022].into());
        let environment = b"A=b\0SSH_CONNECTION=fe80::9%eth0 50000 fe80::1%eth0 2200\0";
        assert_eq!(
            connection(environment),
            Some(("fe80::9".parse().unwrap(), 2200))
        );
        assert_eq!(
            connection(b"SSH_CONNECTION=UNKNOWN 65535 UNKNOWN 65535\0"),
            None
        );
    }
}
