//! Why a host cannot be worked on, and what to do about it.

use std::io;

use agent::layout::STORE;

use super::key::KeyProblem;
use super::ssh::{self, Route};
use crate::model::untrusted;

/// What keeps us from a host: a sentence, and what to type next.
#[derive(Debug, thiserror::Error)]
pub enum Trouble {
    /// There is no `ssh` here.
    #[error("cannot start ssh ({0}): install the OpenSSH client")]
    NoSsh(io::Error),
    /// The operation was cancelled during the login.
    #[error("interrupted")]
    Cancelled,
    /// Nobody has ever said that this key is the host's.
    #[error(
        "{name}: the SSH host key of {unknown} is unknown. Run `{typed}`, compare the \
         fingerprint with the output of `ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub` on \
         the host itself, and accept the key if they match"
    )]
    UnknownKey {
        /// The host's name.
        name: String,
        /// Whose key it is: the host's, or its bastion's.
        unknown: String,
        /// What to type.
        typed: String,
    },
    /// The key is another than before.
    #[error(
        "{name}: SSH host key changed: the host was reinstalled, or the connection is being \
         intercepted. Only if it was reinstalled, run `{typed}`. If ssh still fails, it names \
         the file and the offending key, which may be the bastion's"
    )]
    ChangedKey {
        /// The host's name.
        name: String,
        /// What to type.
        typed: String,
    },
    /// The host lets nobody in with the keys that there are.
    #[error(
        "{name}: SSH authentication as {user} failed with all of your keys ({said}). Try \
         `{typed}`"
    )]
    Refused {
        /// The host's name.
        name: String,
        /// As whom.
        user: String,
        /// What ssh says.
        said: String,
        /// What to type.
        typed: String,
    },
    /// Nothing answers.
    #[error("{name}: no connection ({said}). Try `{typed}`")]
    NoRoute {
        /// The host's name.
        name: String,
        /// What ssh says.
        said: String,
        /// What to type.
        typed: String,
    },
    /// The user is not root and cannot become root.
    #[error(
        "{name}: {user} has no passwordless sudo ({said}). Run on the host, as root: `echo \
         '{user} ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/gatehouse`"
    )]
    NoSudo {
        /// The host's name.
        name: String,
        /// Who.
        user: String,
        /// What sudo says.
        said: String,
    },
    /// sudo refuses to run without a terminal.
    #[error(
        "{name}: sudo requires a terminal (requiretty). Run on the host, as root: `echo \
         'Defaults:{user} !requiretty' >/etc/sudoers.d/gatehouse-tty`"
    )]
    RequireTty {
        /// The host's name.
        name: String,
        /// For whom.
        user: String,
    },
    /// The account only prints a hint, as root's does on cloud images.
    #[error(
        "{name}: the host rejects logins as {user} ({said}). Set the image's default user in \
         cluster.yaml: `ssh: {{user: NAME}}`"
    )]
    OtherUser {
        /// The host's name.
        name: String,
        /// Who is refused.
        user: String,
        /// The hint.
        said: String,
    },
    /// The host exceeded a limit before the agent ran.
    #[error("{name}: it {what}: check the account's login scripts and forced command")]
    Misbehaves {
        /// The host's name.
        name: String,
        /// What it did.
        what: String,
    },
    /// This program does not run on such a processor.
    #[error(
        "{name}: its architecture is {found}, and this provisioner's is {own}: use one that was built for {found}"
    )]
    Architecture {
        /// The host's name.
        name: String,
        /// What it has.
        found: String,
        /// What it should have.
        own: &'static str,
    },
    /// The host's C library is older than the one that this program was built with.
    #[error(
        "{name}: its C library is too old ({said}): use Debian 12 or newer, or build the provisioner on an older one"
    )]
    OldLibrary {
        /// The host's name.
        name: String,
        /// What the loader says.
        said: String,
    },
    /// The host cannot store or run the agent.
    #[error(
        "{name}: the agent failed to start: {said}. The file system of {STORE} must have free space, and must not be mounted read-only or `noexec`"
    )]
    UnusableStore {
        /// The host's name.
        name: String,
        /// The shell's message.
        said: String,
    },
    /// The agent was not started for another reason.
    #[error("{name}: the agent failed to start: {said}")]
    NoAgent {
        /// The host's name.
        name: String,
        /// What was said last.
        said: String,
    },
}

/// Makes sense of what the far end has said, and of ssh's complaints. The host can write both, so commands to type are built
/// from `route` alone.
pub(super) fn understand(route: &Route, greeting: &[String], complaints: &str) -> Trouble {
    let name = route.name.clone();
    let typed = route.typed();
    let line_with = |words: &[&str]| {
        let mut lines = complaints.lines();
        let found = lines.find(|line| words.iter().any(|it| line.contains(it)));
        found.map(quote)
    };
    if let Some(found) = greeting.iter().find_map(|it| it.strip_prefix(ssh::FOREIGN)) {
        let word = found.chars().take(20);
        let word = word.take_while(|it| it.is_ascii_alphanumeric() || *it == '_');
        return Trouble::Architecture {
            name,
            found: word.collect(),
            own: std::env::consts::ARCH,
        };
    }
    // cloud-init's `disable_root_opts`.
    if let Some(hint) = greeting.iter().find(|it| it.contains("login as the user")) {
        return Trouble::OtherUser {
            name,
            user: route.user.clone(),
            said: quote(hint),
        };
    }
    // Once the far end has printed something, its key has been accepted.
    let key_error = |words: &str| line_with(&[words]).filter(|_| greeting.is_empty());
    if key_error("REMOTE HOST IDENTIFICATION HAS CHANGED").is_some() {
        let typed = format!("{}; {typed}", route.forget_key());
        return Trouble::ChangedKey { name, typed };
    }
    // `No ED25519 host key is known for 10.0.0.1 and you have requested strict checking.`
    if let Some(line) = key_error("host key is known for") {
        return Trouble::UnknownKey {
            name,
            unknown: route.bastion_in(&line).unwrap_or_else(|| route.known_as()),
            typed,
        };
    }
    if line_with(&["must have a tty"]).is_some() {
        let user = route.user.clone();
        return Trouble::RequireTty { name, user };
    }
    let key = route
        .key
        .as_ref()
        .and_then(|it| KeyProblem::of(it.as_ref()));
    if line_with(&["Permission denied (", "Too many authentication failures"]).is_some() {
        return Trouble::Refused {
            name,
            user: route.user.clone(),
            said: causes(key, complaints.lines()),
            typed,
        };
    }
    // Not any line of sudo's: it also complains of names that it cannot look up, and goes on.
    if let Some(said) = line_with(&[
        "password is required",
        "sudoers",
        // sudo-rs.
        "authentication is required",
        "I'm afraid I can't do that",
        "may not run",
        // What `env` says, with the quotation marks of either kind of locale.
        "'sudo': ",
        "‘sudo’: ",
    ]) {
        return Trouble::NoSudo {
            name,
            user: route.user.clone(),
            said,
        };
    }
    if let Some(said) = line_with(&["version `GLIBC"]) {
        return Trouble::OldLibrary { name, said };
    }
    // A forced command or `nologin` explains itself on standard output.
    let printed = greeting.iter().map(String::as_str);
    let printed = printed.filter(|it| ![ssh::LACKS, ssh::STARTS].contains(it));
    // ssh speaks of itself until the far end has said something.
    if greeting.is_empty() {
        return Trouble::NoRoute {
            name,
            said: causes(key.filter(|it| !it.needs_agent), complaints.lines()),
            typed,
        };
    }
    let said = match complaints.trim() {
        "" => causes(None, printed),
        _ => causes(None, complaints.lines()),
    };
    let has_used_store = greeting
        .iter()
        .any(|it| it == ssh::LACKS || it == ssh::STARTS);
    if has_used_store
        && line_with(&[
            "No space left",
            "quota exceeded",
            "Read-only",
            "Permission denied",
        ])
        .is_some()
    {
        return Trouble::UnusableStore { name, said };
    }
    Trouble::NoAgent { name, said }
}

/// The key's problem and the last lines of output. The very last is often only a consequence: `Connection closed`.
fn causes<'a>(key: Option<KeyProblem>, lines: impl DoubleEndedIterator<Item = &'a str>) -> String {
    const MAX_LINES: usize = 4;
    let is_about_key = |line: &str| {
        ["Identity file", "Load key", "private key", "Permissions 0"]
            .iter()
            .any(|it| line.contains(it))
    };
    let lines = lines.filter(|it| !it.trim().is_empty() && !it.starts_with('@'));
    let lines = lines.filter(|it| key.is_none() || !is_about_key(it));
    let mut causes: Vec<String> = lines.rev().take(MAX_LINES).map(quote).collect();
    causes.extend(key.map(|it| it.message));
    causes.reverse();
    causes.dedup();
    if causes.is_empty() {
        return "no output".to_owned();
    }
    causes.join("; ")
}

/// Backticks mark what to type in these messages.
fn quote(line: &str) -> String {
    untrusted::line(line).replace('`', "'")
}

#[cfg(test)]
mod tests {
    use config::cluster::{Host, Ssh};
    use config::plans::Size;

    use super::*;

    /// What OpenSSH 9.2 and sudo 1.9.13 say, word for word.
    #[test]
    fn each_trouble_says_what_to_type() {
        let host = Host {
            name: "worker-1".into(),
            address: "10.0.0.1".parse().unwrap(),
            size: Size::Small,
            ssh: Ssh {
                address: None,
                port: None,
                user: Some("ann".into()),
                key: None,
                bastion: None,
            },
        };
        let route = Route::new(&host, None);
        let started = vec![ssh::STARTS.to_owned()];
        let foreign = vec![format!("{}riscv64", ssh::FOREIGN)];
        for (greeting, complaints, wanted) in [
            (
                vec![],
                "No ED25519 host key is known for 10.0.0.1 and you have requested strict checking.\r\n\
                 Host key verification failed.\r\n",
                "the SSH host key of 10.0.0.1 is unknown. Run `ssh ann@10.0.0.1`",
            ),
            (
                vec![],
                "@    WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED!     @\r\n\
                   ssh-keygen -f \"/root/.ssh/known_hosts\" -R \"10.0.0.1\"\r\n",
                "run `ssh-keygen -R 10.0.0.1; ssh ann@10.0.0.1`",
            ),
            (
                started.clone(),
                "REMOTE HOST IDENTIFICATION HAS CHANGED\nType `ssh-keygen -R x; reboot`\x1b[2J\n",
                r"HAS CHANGED; Type 'ssh-keygen -R x; reboot'\u001b[2J",
            ),
            (
                vec![r#"Please login as the user "debian" rather than the user "root"."#.into()],
                "",
                r#"rejects logins as ann (Please login as the user "debian""#,
            ),
            (
                vec!["This account is currently not available.".into()],
                "",
                "failed to start: This account is currently not available.",
            ),
            (
                vec![],
                "ann@10.0.0.1: Permission denied (publickey,password).\r\n",
                "authentication as ann failed with all of your keys",
            ),
            (
                vec![],
                "ssh: connect to host 10.0.0.1 port 22: No route to host\r\n",
                "no connection (ssh: connect to host 10.0.0.1 port 22: No route to host)",
            ),
            (
                vec![],
                "sudo: a password is required\n",
                "sudoers.d/gatehouse",
            ),
            (
                vec![],
                "env: 'sudo': No such file or directory\n",
                "has no passwordless sudo",
            ),
            (
                vec![],
                "sudo: sorry, you must have a tty to run sudo\n",
                "Defaults:ann !requiretty",
            ),
            (
                vec![],
                "sudo-rs: interactive authentication is required\n",
                "has no passwordless sudo",
            ),
            (
                vec![],
                "ssh: connect to host jump port 22: Connection refused\r\nConnection closed by UNKNOWN port 65535\r\n",
                "host jump port 22: Connection refused; Connection closed",
            ),
            (foreign, "", "its architecture is riscv64"),
            (
                started.clone(),
                "/opt/x: /lib/x86_64-linux-gnu/libc.so.6: version `GLIBC_2.38' not found (required by /opt/x)\n",
                "its C library is too old",
            ),
            (
                started,
                "sh: 1: exec: /opt/x: Permission denied\n",
                "the agent failed to start: sh: 1: exec: /opt/x: Permission denied. The file system of /opt/gatehouse/store",
            ),
            (
                vec![ssh::LACKS.to_owned()],
                "head: error writing 'standard output': No space left on device\n",
                "/opt/gatehouse/store must have free space",
            ),
        ] {
            let said = understand(&route, &greeting, complaints).to_string();
            assert!(said.starts_with("worker-1: "), "{said}");
            assert!(said.contains(wanted), "{said}");
        }
    }
}
