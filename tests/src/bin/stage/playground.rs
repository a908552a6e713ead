//! The stage as people use it: a shell on the operator's machine, whose command `playground` sends orders by a Unix socket.

use std::fmt::Write as _;
use std::fs::{self, File, Permissions};
use std::io::{self, BufRead, BufReader, Write};
use std::net::IpAddr;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::{Child, Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use harness::cluster::bundle;
use harness::cluster::provisioned::platform;
use harness::cluster::provisioned::{Site, ZONE};
use harness::process::Process;
use harness::servers::pebble::Pebble;
use harness::servers::public_dns::PublicDns;
use harness::{interrupt, program, wait};

use crate::orders;

/// Tells `playground` where the socket is.
const SOCKET: &str = "PLAYGROUND_SOCKET";

/// Runs in a mount namespace of its own, so the machine's /etc stays as it is.
const SHELL: &str = r#"
    mount --bind hosts /etc/hosts
    for file in resolv.conf nsswitch.conf ssh/ssh_config; do mount --bind ".etc/${file##*/}" "/etc/$file"; done
    exec bash --rcfile .etc/bashrc"#;

const BASHRC: &str = r#"PS1='operator@playground:\W\$ '
HISTFILE=$PWD/.etc/history
"#;

/// The servers that the playground has besides its hosts.
struct Outside {
    /// The operator's resolver.
    dnsmasq: Option<Process>,
    public_dns: Option<PublicDns>,
    ca: Option<Pebble>,
}

/// Runs the shell until the user leaves it; gives its exit status.
pub(crate) fn open(site: &mut Site, ca: Option<Pebble>) -> Result<ExitCode> {
    write_commands(site)?;
    write_settings(site)?;
    let router = site.fleet.routers.first().map(|it| it.host.v4);
    let mut outside = Outside {
        dnsmasq: router
            .map(|it| start_dnsmasq(site, wildcard(&[it])))
            .transpose()?,
        public_dns: None,
        ca,
    };
    let socket = site.home.join(".etc/orders");
    let listener = UnixListener::bind(&socket).context("create the control socket")?;
    listener.set_nonblocking(true)?;
    print_welcome(site, router);
    let mut shell = start_shell(site, &socket)?;
    let status = loop {
        if let Some(status) = shell.try_wait()? {
            break status.code();
        }
        if interrupt::is_interrupted() {
            break None;
        }
        for host in &mut site.hosts {
            host.finish_reboot()?;
        }
        match listener.accept() {
            // A sender that has gone needs no response.
            Ok((stream, _)) => drop(serve(site, &mut outside, &stream)),
            Err(_) => std::thread::sleep(Duration::from_millis(50)),
        }
    };
    // The shell's background jobs, and SSH's shared connections.
    site.fleet.client.namespace.kill_processes();
    shell.wait()?;
    // The terminal may be gone.
    let _ = writeln!(io::stdout(), "Removing the playground");
    Ok(status
        .and_then(|it| u8::try_from(it).ok())
        .unwrap_or(130)
        .into())
}

/// The command `playground` in that shell.
pub(crate) fn send(order: &str) -> Result<()> {
    if matches!(order, "" | "help" | "--help" | "-h") {
        println!("usage: playground COMMAND\n{}", orders::HELP);
        println!("  dns ADDRESS...    resolve *.{ZONE} and *.example to these addresses");
        println!(
            "  delegate FILE     publish the NS, address, CNAME and TXT records in FILE in example.org, and resolve with Unbound"
        );
        return Ok(());
    }
    let socket = std::env::var_os(SOCKET).context("not inside a playground: run ./x playground")?;
    let mut stream = UnixStream::connect(socket).context("connect to the playground")?;
    match order.split_once(' ') {
        // The playground does not know this command's working directory.
        Some(("delegate", file)) => {
            writeln!(stream, "delegate {}", std::path::absolute(file)?.display())?
        }
        _ => writeln!(stream, "{order}")?,
    }
    match io::read_to_string(stream)?.trim_end() {
        "# ok" => Ok(()),
        "" => bail!("the playground has stopped"),
        failed => bail!("{}", failed.trim_start_matches("# failed: ")),
    }
}

fn serve(site: &mut Site, outside: &mut Outside, mut stream: &UnixStream) -> io::Result<()> {
    stream.set_read_timeout(Some(wait::PATIENCE))?;
    let mut order = String::new();
    BufReader::new(stream).read_line(&mut order)?;
    let response = match order.trim_end().split_once(' ') {
        Some(("dns", addresses)) => {
            orders::response(replace_dns(site, &mut outside.dnsmasq, addresses))
        }
        Some(("delegate", file)) => orders::response(delegate(site, outside, file)),
        _ => orders::answer(site, order.trim_end()),
    };
    writeln!(stream, "{response}")
}

fn replace_dns(site: &Site, dns: &mut Option<Process>, addresses: &str) -> Result<()> {
    let parse = |it: &str| {
        it.parse()
            .ok()
            .with_context(|| format!("{it:?} is not an IP address"))
    };
    let routers: Vec<IpAddr> = addresses
        .split_whitespace()
        .map(parse)
        .collect::<Result<_>>()?;
    // The old server holds the port, and names in the hosts file would override the new one.
    *dns = None;
    fs::write(site.home.join("hosts"), "127.0.0.1 localhost\n")?;
    *dns = Some(start_dnsmasq(site, wildcard(&routers))?);
    Ok(())
}

/// The operator, the hosts and the CA then use the same resolver.
fn delegate(site: &Site, outside: &mut Outside, file: &str) -> Result<()> {
    let records =
        fs::read_to_string(site.home.join(file)).with_context(|| format!("read {file}"))?;
    (outside.dnsmasq, outside.public_dns) = (None, None);
    if let Some(ca) = &mut outside.ca {
        ca.stop_name_server();
    }
    outside.public_dns = Some(PublicDns::start(&site.stranger, &records)?);
    let forwarding = vec![
        format!("--server={}", site.stranger.v4),
        "--cache-size=0".to_owned(),
    ];
    outside.dnsmasq = Some(start_dnsmasq(site, forwarding)?);
    Ok(())
}

/// Fills `.bin`, which is first in the shell's PATH.
fn write_commands(site: &Site) -> Result<()> {
    let bin = site.home.join(".bin");
    fs::create_dir(&bin)?;
    for name in ["gatehouse", "provisioner", "router", "nodeguard"] {
        symlink(program::binary(name)?.canonicalize()?, bin.join(name))?;
    }
    symlink(std::env::current_exe()?, bin.join("stage"))?;
    fs::write(
        bin.join("playground"),
        "#!/bin/sh\nexec stage send \"$@\"\n",
    )?;
    let mut kubectl = bundle::open_item(&site.bundle, "kubectl")?;
    io::copy(&mut kubectl, &mut File::create(bin.join("kubectl"))?)?;
    for name in ["playground", "kubectl"] {
        fs::set_permissions(bin.join(name), Permissions::from_mode(0o755))?;
    }
    Ok(())
}

/// Fills `.etc` with what [`SHELL`] reads.
fn write_settings(site: &Site) -> Result<()> {
    fs::create_dir(site.home.join(".etc"))?;
    let mut ssh = String::new();
    for real in &site.hosts {
        let (name, address) = (&real.host().name, real.host().v4);
        let by_name = real
            .ssh_config()
            .replacen("Host", &format!("Host {name}"), 1);
        writeln!(ssh, "{by_name}  HostName {address}")?;
    }
    site.write(".etc/ssh_config", &ssh)?;
    site.write(".etc/resolv.conf", "nameserver 127.0.0.1\n")?;
    site.write(".etc/nsswitch.conf", "hosts: files dns\n")?;
    site.write(".etc/bashrc", BASHRC)
}

/// Resolves every name in the clusters' zone and in `.example` to the router, as a wildcard record does.
fn wildcard(routers: &[IpAddr]) -> Vec<String> {
    let addresses = routers
        .iter()
        .map(|it| format!("--address=/{ZONE}/example/{it}"));
    addresses
        .chain([format!("--local=/{ZONE}/example/")])
        .collect()
}

fn start_dnsmasq(site: &Site, options: Vec<String>) -> Result<Process> {
    let mut command = Command::new("/usr/sbin/dnsmasq");
    command
        .args([
            "--no-daemon",
            "--conf-file=/dev/null",
            "--no-resolv",
            "--no-hosts",
        ])
        .args(["--listen-address=127.0.0.1", "--bind-interfaces"])
        .args(options);
    let namespace = Some(&site.fleet.client.namespace);
    // An earlier server's log says "started" too.
    File::create(site.fleet.home().join("dnsmasq.log"))?;
    let dns = Process::start("dnsmasq", command, namespace, site.fleet.home())?;
    wait::until_true("dnsmasq to start", || dns.log().contains("started"))
        .with_context(|| dns.log())?;
    Ok(dns)
}

/// Not a [`Process`], which has neither our terminal nor our process group.
fn start_shell(site: &Site, socket: &Path) -> Result<Child> {
    let (home, ca) = (&site.home, site.fleet.home().join("ca.pem"));
    let path = std::env::var("PATH").unwrap_or_default();
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "--propagation", "private", "sh", "-ec", SHELL])
        .current_dir(home)
        .env("PATH", format!("{}:{path}", home.join(".bin").display()))
        .env(SOCKET, socket)
        .envs(site.environment())
        .env("KUBECONFIG", home.join("kubeconfig"))
        .env("XDG_CONFIG_HOME", home.join("state"))
        .env("KUBECACHEDIR", home.join("state/kubectl"));
    if !site.fleet.routers.is_empty() {
        command.env("SSL_CERT_FILE", &ca).env("CURL_CA_BUNDLE", &ca);
    } else if home.join(platform::ROOT).exists() {
        command.env("CURL_CA_BUNDLE", home.join(platform::ROOT));
    }
    // The playground's network reaches no proxy.
    for proxy in ["http_proxy", "https_proxy", "all_proxy"] {
        command.env_remove(proxy).env_remove(proxy.to_uppercase());
    }
    let namespace = &site.fleet.client.namespace;
    namespace.run(|| command.spawn()).context("start the shell")
}

fn print_welcome(site: &Site, router: Option<IpAddr>) {
    println!();
    for host in site.hosts.iter().map(|it| it.host()) {
        println!(
            "  {:10} {:12} Debian with systemd and sshd",
            host.name, host.v4
        );
    }
    match router {
        Some(router) => print_first_commands(router),
        None => println!(
            "\nThis shell is the operator's machine. Its network reaches these hosts and nothing else. Continue with docs/getting-started/{}.md.\n",
            if site.home.join(platform::ROOT).exists() {
                "tutorial"
            } else {
                "manual-setup"
            }
        ),
    }
    println!(
        "The hosts share this machine's kernel, and root there is root here. `exit` removes them and {}.\n",
        site.home.display()
    );
}

fn print_first_commands(router: IpAddr) {
    println!(
        "  {:10} {router:12} with its registry; *.{ZONE} resolves to it

This shell is the operator's machine. Its network reaches these hosts and nothing else. Try:

  cat cluster.yaml
  provisioner apply
  provisioner kubeconfig --output kubeconfig
  kubectl get nodes
  ssh m1 systemctl status etcd
  playground kill m1       # a power cut; `playground help` lists the other commands
  playground on m1
",
        "router"
    );
}
