//! The text of systemd units.

use agent::component::Probe;
use agent::layout;

use crate::model::stack::{self, Stack};

/// What every service gets that needs nothing of the machine but its network and its own files. Root's, since keys belong
/// to root; but a root without any capability, who cannot write.
pub(super) const CONFINED: &[&str] = &[
    "CapabilityBoundingSet=",
    "NoNewPrivileges=yes",
    "ProtectSystem=strict",
    "ProtectHome=yes",
    "PrivateTmp=yes",
    "PrivateDevices=yes",
    "ProtectClock=yes",
    "ProtectControlGroups=yes",
    "ProtectHostname=yes",
    "ProtectKernelLogs=yes",
    "ProtectKernelModules=yes",
    "ProtectKernelTunables=yes",
    "LockPersonality=yes",
    "MemoryDenyWriteExecute=yes",
    "RestrictAddressFamilies=AF_UNIX AF_NETLINK AF_INET AF_INET6",
    "RestrictNamespaces=yes",
    "RestrictRealtime=yes",
    "RestrictSUIDSGID=yes",
    "SystemCallArchitectures=native",
    "SystemCallFilter=@system-service",
];

/// Where programs find others: the bundle's before the host's.
pub(super) const PROGRAMS: &[&str] = &[
    "Environment=PATH=/opt/gatehouse/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
];

/// What runs containers gets: they outlive it, and their control groups are its own business.
pub(super) const RUNTIME: &[&str] = &[
    PROGRAMS[0],
    "Delegate=yes",
    "KillMode=process",
    "LimitNOFILE=1048576",
    "LimitNPROC=infinity",
    "TasksMax=infinity",
    "OOMScoreAdjust=-999",
];

/// Works for units that tell systemd themselves when they are ready.
pub(super) fn active(unit: &str) -> Probe {
    Probe::Command(
        ["systemctl", "is-active", "--quiet", unit]
            .map(str::to_owned)
            .into(),
    )
}

/// A unit that comes with one of our programs, which lies in the bundle's place here.
pub(crate) fn ours(unit: &str) -> String {
    unit.replace("/usr/local/bin/", &layout::program(""))
}

/// A program of the bundle with its flags.
pub(super) struct CommandLine {
    program: String,
    stack: Stack,
    arguments: Vec<String>,
}

impl CommandLine {
    /// Without a flag yet.
    pub(super) fn new(stack: &Stack, program: &str) -> Self {
        Self {
            program: program.to_owned(),
            stack: stack.clone(),
            arguments: Vec::new(),
        }
    }

    /// Adds `--name=value`, if this version has the flag.
    pub(super) fn flag(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        if stack::knows(self.stack.kubernetes, &self.program, name) {
            self.arguments.push(format!("--{name}={value}"));
        }
        self
    }

    /// Adds a word.
    pub(super) fn word(mut self, word: &str) -> Self {
        self.arguments.push(word.to_owned());
        self
    }

    fn render(&self) -> String {
        std::iter::once(layout::program(&self.program))
            .chain(self.arguments.iter().cloned())
            .map(|word| quoted(&word))
            .collect::<Vec<_>>()
            .join(" \\\n  ")
    }
}

/// A unit that keeps a program running. `service` are the lines of `[Service]` besides the usual.
pub(super) fn service(
    description: &str,
    after: &str,
    command: &CommandLine,
    service: &[&[&str]],
) -> String {
    let more: String = service
        .iter()
        .copied()
        .flatten()
        .map(|line| format!("{line}\n"))
        .collect();
    let kind = if more.contains("Type=") {
        ""
    } else {
        "Type=exec\n"
    };
    format!(
        "[Unit]\n\
         Description={description}\n\
         Wants=network-online.target\n\
         After=network-online.target {after}\n\
         StartLimitIntervalSec=0\n\
         \n\
         [Service]\n\
         {kind}\
         ExecStart={}\n\
         Restart=always\n\
         RestartSec=1\n\
         {more}\
         \n\
         [Install]\n\
         WantedBy=multi-user.target\n",
        command.render()
    )
    .replace(" \nStart", "\nStart")
}

/// A word as `ExecStart=` takes it (systemd.service(5), "Command lines").
fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_=./:,@+*[]".contains(c);
    if word.chars().all(plain) && !word.is_empty() {
        return word.to_owned();
    }
    let mut quoted = String::from("\"");
    for c in word.chars() {
        match c {
            '%' => quoted.push_str("%%"),
            '$' => quoted.push_str("$$"),
            '"' | '\\' => quoted.extend(['\\', c]),
            '\n' => quoted.push_str("\\n"),
            c => quoted.push(c),
        }
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    use super::quoted;

    #[test]
    fn nothing_breaks_out_of_a_word() {
        assert_eq!(quoted("--name=a-1"), "--name=a-1");
        assert_eq!(
            quoted("a b\" $HOME %n \\\n[Service]"),
            r#""a b\" $$HOME %%n \\\n[Service]""#
        );
        assert_eq!(quoted(""), "\"\"");
    }
}
