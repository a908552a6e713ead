//! The command lines: of `ssh` here, and of the shell at the far end that starts the agent.

use std::fs;
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use agent::layout;
use config::cluster::{Host, Ssh};

use super::Executable;

/// What the far end says before it needs the agent's bytes.
pub(super) const LACKS: &str = "gatehouse: the agent is missing";
/// What it says last, before the agent.
pub(super) const STARTS: &str = "gatehouse: the agent starts";
/// What it says of a processor that the agent does not run on; the processor's name follows.
pub(super) const FOREIGN: &str = "gatehouse: another architecture: ";

/// The way to a host.
#[derive(Clone, Debug)]
pub(super) struct Route {
    pub(super) name: String,
    pub(super) address: String,
    pub(super) user: String,
    /// False if the SSH configuration could not be read. ssh then reports that.
    is_user_known: bool,
    /// Whether ssh may use the operator's existing connection (`ControlPath`).
    pub(super) may_share: bool,
    port: Option<u16>,
    pub(super) key: Option<String>,
    bastion: Option<String>,
    config: Option<String>,
    /// See [`faster_ciphers`].
    ciphers: Option<String>,
}

/// The shell that starts the agent on this machine.
pub(super) fn here(script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script]);
    piped(command)
}

pub(super) fn piped(mut command: Command) -> Command {
    command
        // Ctrl-C is for us. We end it, once what is under way has come to an end.
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

/// ssh with this process's input and output, for a command as root.
pub(crate) fn attached(
    host: &Host,
    config: Option<&Path>,
    words: &[String],
    has_terminal: bool,
) -> Command {
    let script = Vec::from_iter(words.iter().map(|it| quoted(it))).join(" ");
    let mut arguments = Route::new(host, config).arguments(&script);
    if let Some(flag) = arguments.iter_mut().find(|it| has_terminal && *it == "-T") {
        "-t".clone_into(flag);
    }
    let mut command = Command::new("ssh");
    command.args(arguments);
    command
}

impl Route {
    pub(super) fn new(host: &Host, config: Option<&Path>) -> Self {
        let text = |it: &Path| it.to_string_lossy().into_owned();
        let address = host.ssh.address_or(host.address);
        let settings = settings(&address, host.ssh.user.as_deref(), config).unwrap_or_default();
        let setting = |prefix| settings.lines().find_map(|it| it.strip_prefix(prefix));
        let user = host
            .ssh
            .user
            .clone()
            .or_else(|| setting("user ").map(str::to_owned));
        Self {
            name: host.name.clone(),
            address,
            is_user_known: user.is_some(),
            user: user.unwrap_or_else(|| "root".to_owned()),
            may_share: true,
            port: host.ssh.port,
            key: host.ssh.key.as_deref().map(text),
            bastion: host.ssh.bastion.clone(),
            config: config.map(text),
            ciphers: setting("ciphers ")
                .filter(|_| has_aes())
                .and_then(faster_ciphers),
        }
    }

    /// ssh with a shell at its far end that runs `script` as root.
    pub(super) fn command(&self, script: &str) -> Command {
        let mut command = Command::new("ssh");
        command.args(self.arguments(script));
        piped(command)
    }

    fn arguments(&self, script: &str) -> Vec<String> {
        let mut arguments = strict();
        arguments.extend(
            [
                // A server that is gone ends ssh within 15 s.
                "-oServerAliveInterval=5",
                "-oServerAliveCountMax=3",
                // Others may share a connection that is there, but ours ends when we do.
                "-oControlMaster=no",
                // Whoever is root on a host has no business with the operator's keys or ports.
                "-oClearAllForwardings=yes",
                "-a",
                "-x",
                "-T",
            ]
            .map(str::to_owned),
        );
        arguments.extend(self.ciphers.iter().map(|it| format!("-oCiphers={it}")));
        if !self.may_share {
            arguments.push("-oControlPath=none".to_owned());
        }
        if let Some(config) = &self.config {
            arguments.extend(["-F".to_owned(), config.clone()]);
        }
        arguments.extend(self.identity());
        if let Some(bastion) = &self.bastion {
            arguments.push(format!("-oProxyCommand={}", self.jump(bastion)));
        }
        if let Some(port) = self.port {
            arguments.extend(["-p".to_owned(), port.to_string()]);
        }
        if self.is_user_known {
            arguments.extend(["-l".to_owned(), self.user.clone()]);
        }
        let become_root = match self.user.as_str() {
            "root" => "",
            // sudo's messages are recognised in English only.
            _ => "env LC_ALL=C sudo -n ",
        };
        arguments.extend([
            "--".to_owned(),
            self.address.clone(),
            format!("{become_root}sh -c {}", quoted(script)),
        ]);
        arguments
    }

    /// The option for the key. `-i` cannot take a `%`: ssh first looks for the literal path, and then expands it.
    fn identity(&self) -> Vec<String> {
        match &self.key {
            Some(key) if key.contains('%') => {
                let escaped = key
                    .replace('%', "%%")
                    .replace('\\', r"\\")
                    .replace('"', "\\\"");
                vec![format!("-oIdentityFile=\"{escaped}\"")]
            }
            Some(key) => vec!["-i".to_owned(), key.clone()],
            None => Vec::new(),
        }
    }

    /// What `-J` does. But that would have the bastion's unknown key or passphrase asked for on a terminal which nobody
    /// reads: options are not passed on.
    fn jump(&self, bastions: &str) -> String {
        let (earlier, last) = bastions
            .rsplit_once(',')
            .map_or((None, bastions), |(earlier, last)| (Some(earlier), last));
        let (user, host, port) = Ssh::split_bastion(last);
        let mut words = vec!["ssh".to_owned()];
        words.extend(strict());
        words.extend(earlier.map(|it| format!("-oProxyCommand={}", self.jump(it))));
        words.extend(self.identity());
        let options = [("-F", self.config.as_deref()), ("-l", user), ("-p", port)];
        for (option, value) in options {
            if let Some(value) = value {
                words.extend([option.to_owned(), value.to_owned()]);
            }
        }
        let words = words.iter().map(|it| quoted(it).replace('%', "%%"));
        let words: Vec<String> = words.collect();
        let host = quoted(host).replace('%', "%%");
        format!("{} -W '[%h]:%p' -- {host}", words.join(" "))
    }

    /// The host as `known_hosts` names it.
    pub(super) fn known_as(&self) -> String {
        match self.port {
            None | Some(22) => self.address.clone(),
            Some(port) => format!("[{}]:{port}", self.address),
        }
    }

    /// The bastion's name or address, if `line` is about it and not about the host.
    pub(super) fn bastion_in(&self, line: &str) -> Option<String> {
        let mut hosts = self
            .bastion
            .as_deref()?
            .split(',')
            .map(|it| Ssh::split_bastion(it).1);
        let is_named = |host: &&str| line.split([' ', '[', ']']).any(|it| it == *host);
        hosts.find(is_named).map(str::to_owned)
    }

    /// What a person types to forget the host's key.
    pub(super) fn forget_key(&self) -> String {
        format!("ssh-keygen -R {}", quoted(&self.known_as()))
    }

    /// What a person types to get there.
    pub(super) fn typed(&self) -> String {
        let mut words = vec!["ssh".to_owned()];
        let port = self.port.map(|it| it.to_string());
        if let Some(config) = &self.config {
            words.extend(["-F".to_owned(), config.clone()]);
        }
        words.extend(self.identity());
        let options = [("-J", self.bastion.as_ref()), ("-p", port.as_ref())];
        for (option, value) in options {
            if let Some(value) = value {
                words.extend([option.to_owned(), value.clone()]);
            }
        }
        words.push(format!("{}@{}", self.user, self.address));
        let words: Vec<String> = words.iter().map(|it| quoted(it)).collect();
        words.join(" ")
    }

    /// What a person types to run a command there as root.
    pub(super) fn typed_as_root(&self, command: &str) -> String {
        let sudo = if self.user == "root" { "" } else { "sudo " };
        format!("{} {sudo}{command}", self.typed())
    }
}

/// The user that ssh would log in as, and the key files that its configuration names, which may start with `~/`.
pub(crate) fn default_login(ssh: &Ssh, config: Option<&Path>) -> (String, Vec<String>) {
    let address = ssh.address.as_deref().unwrap_or("new-host.invalid");
    let settings = settings(address, ssh.user.as_deref(), config).unwrap_or_default();
    let values = |prefix| {
        settings
            .lines()
            .filter_map(move |line| line.strip_prefix(prefix))
    };
    let user = ssh.user.as_deref().or(values("user ").next());
    let files = values("identityfile ").map(str::to_owned);
    (user.unwrap_or("root").to_owned(), files.collect())
}

/// Whether ssh would find no key for a host in its `known_hosts` files. The host is not contacted.
pub(crate) fn is_key_unknown(address: IpAddr, ssh: &Ssh, config: Option<&Path>) -> bool {
    let address = ssh.address_or(address);
    let settings = settings(&address, ssh.user.as_deref(), config).unwrap_or_default();
    let setting = |prefix| settings.lines().find_map(|it| it.strip_prefix(prefix));
    let (Some(host), None) = (setting("hostname "), setting("knownhostscommand ")) else {
        return false;
    };
    let port = ssh.port.or_else(|| setting("port ")?.parse().ok());
    let names = match setting("hostkeyalias ") {
        Some(alias) => vec![alias.to_owned()],
        None => vec![host.to_owned(), format!("[{host}]:{}", port.unwrap_or(22))],
    };
    let files = ["userknownhostsfile ", "globalknownhostsfile "]
        .into_iter()
        .filter_map(setting);
    !files.flat_map(|it| it.split(' ')).any(|file| {
        names.iter().any(|name| {
            let found = Command::new("ssh-keygen")
                .args(["-F", name, "-f", file])
                .output();
            found.is_ok_and(|it| it.status.success())
        })
    })
}

/// Moves AES-GCM ahead of OpenSSH's first choice, ChaCha20, whose CPU time limits uploads. No cipher is added or removed.
fn faster_ciphers(configured: &str) -> Option<String> {
    let mut ciphers: Vec<&str> = configured.split(',').collect();
    ciphers.sort_by_key(|it| *it != "aes256-gcm@openssh.com");
    configured
        .starts_with("chacha20")
        .then(|| ciphers.join(","))
}

/// Whether this CPU has AES instructions, without which ChaCha20 is faster.
fn has_aes() -> bool {
    fs::read_to_string("/proc/cpuinfo")
        .is_ok_and(|it| it.split_whitespace().any(|flag| flag == "aes"))
}

/// The output of `ssh -G` for a host. `User` defaults to root, where ssh would use the local user's name.
fn settings(address: &str, user: Option<&str>, config: Option<&Path>) -> Option<String> {
    // It has no name, so a kill leaves nothing behind.
    let wrap = || -> io::Result<fs::File> {
        let mut wrapper = tempfile::tempfile()?;
        match config {
            // `Include` would insist on stricter permissions than `-F` does.
            Some(file) => wrapper.write_all(&fs::read(file)?)?,
            None => write!(wrapper, "Include ~/.ssh/config /etc/ssh/ssh_config")?,
        }
        // The first value that ssh finds counts.
        write!(wrapper, "\nHost *\nUser root\n")?;
        Ok(wrapper)
    };
    let Ok(wrapper) = wrap() else {
        return Some("user root".to_owned());
    };
    let mut ssh = Command::new("ssh");
    let output = ssh
        .arg("-G")
        .arg("-F")
        .arg("/dev/stdin")
        .stdin(wrapper)
        .args(user.iter().flat_map(|it| ["-l", it]))
        .args(["--", address])
        .output()
        .ok()?;
    String::from_utf8(output.stdout).ok()
}

/// Nobody is asked anything, and an unknown host is no host of ours.
fn strict() -> Vec<String> {
    let options = [
        "-oBatchMode=yes",
        "-oStrictHostKeyChecking=yes",
        "-oConnectTimeout=10",
        "-oLogLevel=ERROR",
        // The operator's command for interactive logins would conflict with ours.
        "-oRemoteCommand=none",
    ];
    options.map(str::to_owned).into()
}

/// One word for a shell, whatever is in it.
fn quoted(word: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_./=:@,+".contains(it);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Runs the agent, which a connection has uploaded, with these arguments.
pub(super) fn job_script(executable: &Executable, arguments: &[String]) -> String {
    let arguments = Vec::from_iter(arguments.iter().map(|it| quoted(it)));
    format!(
        "umask 022; exec {} {}",
        layout::item(executable.sha256()),
        arguments.join(" ")
    )
}

/// Starts the agent; before that, takes it in from standard input if it is missing or damaged.
///
/// It lies in the store, not in /run: Debian mounts that `noexec`.
pub(super) fn start_script(executable: &Executable) -> String {
    let (sha256, size) = (executable.sha256(), executable.bytes.len());
    let (store, architecture) = (layout::STORE, std::env::consts::ARCH);
    [
        // A login script may have printed something without a final newline.
        "echo",
        "umask 022",
        &format!("f={store}/{sha256}"),
        "m=$(uname -m)",
        &format!("[ \"$m\" = {architecture} ] || {{ echo \"{FOREIGN}$m\"; exit 1; }}"),
        &format!("is() {{ echo \"{sha256}  $1\" | sha256sum --check --status 2>/dev/null; }}"),
        &format!(
            "is $f || {{ mkdir -p {store} && echo \"{LACKS}\" && head -c {size} >$f.$$ && is $f.$$ && \
             chmod 755 $f.$$ && mv $f.$$ $f || {{ rm -f $f.$$; exit 1; }}; }}"
        ),
        &format!("echo \"{STARTS}\""),
        "exec $f agent",
    ]
    .join("; ")
}

#[cfg(test)]
mod tests {
    use config::plans::Size;

    use super::*;

    #[test]
    fn ciphers_are_only_reordered_and_only_if_chacha20_comes_first() {
        let (chacha, gcm) = ("chacha20-poly1305@openssh.com", "aes256-gcm@openssh.com");
        assert_eq!(
            faster_ciphers(&format!("{chacha},aes128-ctr,{gcm}")),
            Some(format!("{gcm},{chacha},aes128-ctr"))
        );
        assert_eq!(faster_ciphers(chacha).as_deref(), Some(chacha));
        assert_eq!(faster_ciphers(&format!("aes128-ctr,{gcm}")), None);
    }

    fn host(user: &str, port: u16, bastion: Option<&str>) -> Host {
        Host {
            name: "master-1".into(),
            address: "10.0.0.1".parse().unwrap(),
            size: Size::Small,
            ssh: Ssh {
                address: None,
                port: (port != 22).then_some(port),
                user: Some(user.into()),
                key: Some("/keys/a b".into()),
                bastion: bastion.map(str::to_owned),
            },
        }
    }

    #[test]
    fn root_needs_no_sudo_and_the_default_port_is_left_to_the_configuration() {
        let route = Route::new(&host("root", 22, None), Some(Path::new("/f")));
        let arguments = route.arguments("echo \"$a\"");
        assert!(arguments.contains(&"-oStrictHostKeyChecking=yes".to_owned()));
        assert!(!arguments.contains(&"-p".to_owned()), "{arguments:?}");
        let end = ["-l", "root", "--", "10.0.0.1", "sh -c 'echo \"$a\"'"];
        assert!(
            arguments.ends_with(&end.map(str::to_owned)),
            "{arguments:?}"
        );
        assert_eq!(route.typed(), "ssh -F /f -i '/keys/a b' root@10.0.0.1");
        let route = Route::new(&host("ann", 2222, None), None);
        let arguments = route.arguments("true");
        assert_eq!(arguments.last().unwrap(), "env LC_ALL=C sudo -n sh -c true");
        assert!(arguments.windows(2).any(|it| it == ["-p", "2222"]));
    }

    #[test]
    fn a_remote_command_in_the_ssh_configuration_is_ignored() {
        let config = tempfile::NamedTempFile::new().unwrap();
        fs::write(
            config.path(),
            "RemoteCommand tmux new -A\nRequestTTY force\n",
        )
        .unwrap();
        let arguments = Route::new(&host("root", 22, None), Some(config.path())).arguments("true");
        let output = Command::new("ssh")
            .arg("-G")
            .args(arguments)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    #[test]
    fn nothing_is_forwarded_to_a_host() {
        let arguments = Route::new(&host("root", 22, None), None).arguments("true");
        for option in ["-a", "-x", "-oClearAllForwardings=yes"] {
            assert!(arguments.iter().any(|it| it == option), "{option}");
        }
    }

    #[test]
    fn each_bastion_of_a_chain_is_reached_through_the_one_before() {
        let chain = "outer:2200,ann@inner";
        let route = Route::new(&host("root", 22, Some(chain)), None);
        let jump = route.jump(chain);
        assert!(jump.ends_with("-l ann -W '[%h]:%p' -- inner"), "{jump}");
        assert!(
            jump.contains(r"-p 2200 -W '\''[%%h]:%%p'\'' -- outer'"),
            "{jump}"
        );
        assert_eq!(
            route.bastion_in("No host key for [outer]:2200").unwrap(),
            "outer"
        );
    }

    #[test]
    fn a_bastion_is_asked_as_strictly_as_the_host() {
        for (bastion, end) in [
            ("b.example", "-W '[%h]:%p' -- b.example"),
            ("ann@b:2200", "-l ann -p 2200 -W '[%h]:%p' -- b"),
            ("[fd00::1]:22", "-p 22 -W '[%h]:%p' -- fd00::1"),
            ("fd00::1", "-W '[%h]:%p' -- fd00::1"),
            ("a;b%c", "-W '[%h]:%p' -- 'a;b%%c'"),
        ] {
            let route = Route::new(&host("root", 22, Some(bastion)), None);
            let jump = route.jump(bastion);
            assert!(jump.starts_with("ssh -oBatchMode=yes -oStrictHostKeyChecking=yes"));
            assert!(jump.ends_with(end), "{jump}");
            assert!(jump.contains("-i '/keys/a b'"), "{jump}");
        }
    }

    #[test]
    fn advice_logs_in_as_the_user_of_the_ssh_configuration() {
        let config = tempfile::NamedTempFile::new().unwrap();
        fs::write(config.path(), "Host 10.0.0.1\nUser admin\n").unwrap();
        let mut host = host("root", 22, None);
        let line = |host: &Host| Route::new(host, Some(config.path())).typed_as_root("id");
        assert!(line(&host).ends_with(" root@10.0.0.1 id"));
        host.ssh.user = None;
        assert!(line(&host).ends_with(" admin@10.0.0.1 sudo id"));
    }
}
