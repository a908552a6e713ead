//! The provisioner's agent on real hosts, reached by ssh from elsewhere. Needs root.

use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use config::cluster::{Host as Spec, Ssh};
use config::plans::Size;
use harness::folder::{self, Folder};
use harness::hosts::namespace::{Host, Network};
use harness::hosts::real_host::{RealHost, Root};
use harness::program;
use harness::tool::Tool;
use provisioner::component::{Probe, Trace};
use provisioner::facts::{Facts, FileFact, Query};
use provisioner::host::remote::{Client, Executable, Remote, Trouble};
use provisioner::protocol::{Answer, Command, NewFile, Request, Source, UnitAction};

/// Whoever reaches the hosts, with a configuration for ssh of its own.
struct Operator {
    place: Host,
    folder: Folder,
    client: Client,
}

impl Operator {
    fn new(network: &mut Network, ssh_config: &str) -> Self {
        let folder = Folder::new("operator").unwrap();
        let config = folder.path().join("ssh_config");
        folder::write(&config, ssh_config).unwrap();
        let program = program::binary("provisioner-agent").unwrap();
        let executable = Executable::read(&program).unwrap();
        Self {
            place: network.host("operator").unwrap(),
            folder,
            client: Client {
                executable: Arc::new(executable),
                ssh_config: Some(config),
                is_here: false,
            },
        }
    }

    fn connect(&self, to: &Spec) -> Result<Remote, Trouble> {
        self.place
            .namespace
            .run(|| Remote::connect(to, &self.client, &Default::default()))
    }

    /// Why this host cannot be reached with this configuration.
    fn trouble(&self, to: &Spec, ssh_config: &str) -> Trouble {
        folder::write(&self.folder.path().join("ssh_config"), ssh_config).unwrap();
        self.connect(to).unwrap_err()
    }
}

fn spec(host: &RealHost) -> Spec {
    Spec {
        name: host.host().name.clone(),
        address: host.host().v4,
        size: Size::Small,
        ssh: Ssh {
            address: None,
            port: None,
            user: None,
            key: None,
            bastion: None,
        },
    }
}

fn ask(remote: &Remote, request: Request) -> Answer {
    remote.call(&request, &mut |_| {}).unwrap()
}

fn lock(remote: &Remote, holder: &str) -> Result<Answer, provisioner::host::remote::Failure> {
    let request = Request::Lock {
        generation: None,
        cluster: provisioner::identity::Identity::default(),
        holder: holder.into(),
        command: "apply".into(),
        force: false,
    };
    match remote.call(&request, &mut |_| {})? {
        Answer::Held(holder) => Err(anyhow::anyhow!(holder).into()),
        answer => Ok(answer),
    }
}

fn facts(remote: &Remote, query: Query) -> Facts {
    match ask(remote, Request::Facts(query)) {
        Answer::Facts(facts) => *facts,
        other => panic!("{other:?}"),
    }
}

fn text(path: &str, mode: u32, text: &str) -> NewFile {
    NewFile {
        path: path.into(),
        mode,
        owner: None,
        source: Source::Text(text.into()),
    }
}

/// Everything of a host that a cluster may touch. What logins and the journal write is left out.
fn state(host: &RealHost) -> String {
    let script = r"
        find / -xdev \( -path /var/log -o -path /var/lib/systemd -o -path /tmp -o -path /root \) -prune \
            -o -printf '%p %y %m %u %g %l\n' | sort
        find /run -xdev \( -path /run/systemd -o -path /run/user -o -path /run/log -o -path /run/udev \
            -o -path /run/dbus -o -name 'motd.dynamic' \) -prune -o -printf '%p %y %m %l\n' | sort
        find /etc -type f -exec sha256sum {} + | sort
        cut -d' ' -f5 /proc/self/mountinfo | grep -v ^/run/user | sort
        nft --stateless list ruleset
        ip -o link show | cut -d: -f2
        ip route show; ip -6 route show
        find /sys/fs/cgroup/ -name '*kubepods*'
        ps -e -o args= | grep '[s]leep' || true";
    host.succeed(&["sh", "-c", script]).unwrap()
}

/// What came and what went, a line each.
fn changes(before: &str, host: &RealHost) -> Vec<String> {
    let after = state(host);
    let lines = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
    let (before, after) = (lines(before), lines(&after));
    let came = after.iter().filter(|it| !before.contains(it));
    let went = before.iter().filter(|it| !after.contains(it));
    let came = came.map(|it| format!("+ {it}"));
    came.chain(went.map(|it| format!("- {it}"))).collect()
}

/// What kubelet, kube-proxy, a runtime and a network plugin do to a host, in one program.
const UNTIDY: &str = r"#!/bin/sh
set -e
mkdir -p /var/lib/app/volume /run/netns
mount -t tmpfs none /var/lib/app/volume
echo data >/var/lib/app/volume/data
touch /run/netns/cni-1
mount --bind /proc/self/ns/net /run/netns/cni-1
ip link add cni0 type bridge
ip link add pod1 type veth peer name pod2
ip link set pod1 master cni0
ip address add 10.244.0.1/24 dev cni0
ip link set cni0 up
ip route add 10.244.1.0/24 via 10.244.201.9 dev eth0
for program in iptables ip6tables; do
    $program -t nat -N KUBE-SERVICES
    $program -t nat -N KUBE-SVC-A
    $program -t nat -A KUBE-SERVICES -m comment --comment 'a service' -j KUBE-SVC-A
    $program -t nat -A PREROUTING -m comment --comment 'kubernetes service portals' -j KUBE-SERVICES
done
iptables -t nat -A POSTROUTING ! -s 10.244.0.0/16 -d 10.244.0.0/24 -j RETURN
iptables -t filter -A FORWARD -s 10.244.0.0/16 -j ACCEPT
groups=/sys/fs/cgroup
[ ! -d $groups/memory ] || groups=$groups/memory
mkdir -p $groups/kubepods/pod1
sleep 100001 &
echo $! >$groups/kubepods/pod1/cgroup.procs
sleep 100002 &
touch /var/lib/app/ready
exec sleep 100003
";

const UNIT: &str = "[Service]\nExecStart=/opt/gatehouse/bin/untidy\nKillMode=process\n\
                    [Install]\nWantedBy=multi-user.target\n";

#[test]
fn a_reset_leaves_files_and_rules_as_they_were() {
    let mut network = Network::new().unwrap();
    let root = Root::get().unwrap();
    let mut host = RealHost::new(&root, network.host("worker-1").unwrap()).unwrap();
    host.boot().unwrap();
    // Without nft, a reset leaves the empty tables that iptables has created.
    host.install(&["nftables"]).unwrap();
    host.write("/etc/app/app.conf", b"the operator's", 0o640)
        .unwrap();
    // One of the tables is there already, with a rule that looks like the cluster's.
    // So do a chain, an address and a route.
    let mine = "iptables -t nat -A POSTROUTING -s 10.244.0.0/16 -j RETURN && iptables -t nat -N KUBE-MINE && \
                ip address add 10.244.201.5/24 dev eth0 && ip route add 10.244.200.0/24 via 10.244.201.9";
    host.succeed(&["sh", "-c", mine]).unwrap();
    // As on a Debian that was not made for tests.
    host.succeed(&["mount", "-o", "remount,noexec", "/run"])
        .unwrap();
    let before = state(&host);

    let operator = Operator::new(&mut network, &host.ssh_config());
    let begun = Instant::now();
    let remote = operator.connect(&spec(&host)).unwrap();
    println!(
        "connected with a new agent after {} ms",
        begun.elapsed().as_millis()
    );
    let query = Query {
        files: vec!["/etc/app/app.conf".into(), "/etc/none".into()],
        units: vec!["ssh.service".into(), "untidy.service".into()],
        ports: vec![22, 8443],
        commands: [(
            "kubectl".to_owned(),
            provisioner::call::Call::Command(vec!["kubectl".to_owned()]),
        )]
        .into(),
        ..Query::default()
    };
    let begun = Instant::now();
    let found = facts(&remote, query.clone());
    println!("facts after {} ms", begun.elapsed().as_millis());
    assert_eq!(found.machine.name, "worker-1");
    assert!(found.machine.addresses.contains(&host.host().v4));
    assert!(found.machine.lacks.is_empty(), "{:?}", found.machine.lacks);
    assert!(
        found.machine.system.contains("Debian"),
        "{:?}",
        found.machine
    );
    assert_eq!(found.files.len(), 1);
    assert_eq!(found.units.len(), 1);
    assert!(
        found.ports[&22].starts_with("sshd (pid "),
        "{:?}",
        found.ports
    );
    assert!(!found.ports.contains_key(&8443));
    assert_eq!(found.commands["kubectl"].status, None);
    assert!(found.receipt.is_empty() && found.lock.is_none());
    // Whoever only looked has left nothing, the agent included.
    drop(remote);
    assert_eq!(changes(&before, &host), [""; 0]);

    let begun = Instant::now();
    let remote = operator.connect(&spec(&host)).unwrap();
    println!("connected again after {} ms", begun.elapsed().as_millis());
    let files = vec![
        text("/etc/app/app.conf", 0o600, "ours"),
        text("/etc/systemd/system/untidy.service", 0o644, UNIT),
    ];
    let refused = remote.call(&Request::Write(files.clone()), &mut |_| {});
    assert!(refused.unwrap_err().error.contains("without the lock"));
    lock(&remote, "ann").unwrap();
    let item = sha256(UNTIDY);
    let lacks = ask(&remote, Request::Lacks(vec![item.clone()]));
    assert!(matches!(lacks, Answer::Lacks(it) if it == [item.clone()]));
    let size = UNTIDY.len() as u64;
    remote
        .put(&item, None, true, size, UNTIDY.as_bytes())
        .unwrap();
    let link = NewFile {
        path: "/opt/gatehouse/bin/untidy".into(),
        mode: 0,
        owner: None,
        source: Source::Item(item),
    };
    ask(&remote, Request::Write([files, vec![link]].concat()));
    let traces = vec![
        Trace::Folder("/var/lib/app".into()),
        Trace::Folder("/run/netns/cni-*".into()),
        Trace::Device("cni0".into()),
        Trace::Chains("KUBE-".into()),
        Trace::Rules("10.244.0.0/16".into()),
        Trace::Routes("10.244.0.0/16".into()),
        Trace::Processes("kubepods".into()),
        Trace::Undo(vec!["touch".into(), "/var/lib/app/undone".into()]),
    ];
    ask(&remote, Request::Leaves(traces));
    let name = "untidy.service".to_owned();
    let action = UnitAction::Start;
    ask(&remote, Request::Unit { name, action });
    let ready = Request::Wait {
        what: "the untidy one".into(),
        probe: Probe::Command(vec![
            "test".into(),
            "-e".into(),
            "/var/lib/app/ready".into(),
        ]),
        unit: Some("untidy.service".into()),
        seconds: 30,
    };
    ask(&remote, ready);
    let found = facts(&remote, query);
    assert_eq!(found.units["untidy.service"].state, "active");
    assert!(found.units["untidy.service"].enabled && found.units["untidy.service"].since > 0);
    assert_eq!(found.lock.unwrap().holder, "ann");
    assert_eq!(found.receipt.len(), 3, "{:?}", found.receipt);
    let conf = &found.files["/etc/app/app.conf"];
    assert!(
        matches!(conf, FileFact::File { mode: 0o600, .. }),
        "{conf:?}"
    );
    let made = changes(&before, &host);
    assert!(made.len() > 30, "{made:#?}");

    let Answer::Removed(removed) = ask(&remote, Request::Reset) else {
        panic!("no list of what was removed");
    };
    println!("removed: {removed:#?}");
    drop(remote);
    assert_eq!(changes(&before, &host), [""; 0]);
}

#[test]
fn a_unit_that_fails_tells_why() {
    let mut network = Network::new().unwrap();
    let root = Root::get().unwrap();
    let mut host = RealHost::new(&root, network.host("worker-1").unwrap()).unwrap();
    host.boot().unwrap();
    let operator = Operator::new(&mut network, &host.ssh_config());
    let remote = operator.connect(&spec(&host)).unwrap();
    lock(&remote, "ann").unwrap();
    let unit = "[Service]\nType=oneshot\nExecStart=/bin/sh -c 'echo because of this; exit 1'\n\
                [Install]\nWantedBy=multi-user.target\n";
    // The distribution has a unit of that name, which systemd keeps loaded.
    let packaged = b"[Service]\nExecStart=/bin/true\n";
    host.write("/lib/systemd/system/broken.service", packaged, 0o644)
        .unwrap();
    let holder = b"[Unit]\nAfter=broken.service\n[Service]\nExecStart=/bin/sleep 600\n";
    host.write("/lib/systemd/system/holder.service", holder, 0o644)
        .unwrap();
    host.succeed(&["systemctl", "start", "holder.service"])
        .unwrap();
    let path = "/etc/systemd/system/broken.service";
    ask(&remote, Request::Write(vec![text(path, 0o644, unit)]));
    let start = Request::Unit {
        name: "broken.service".into(),
        action: UnitAction::Start,
    };
    let failure = remote.call(&start, &mut |_| {}).unwrap_err();
    assert!(
        failure.error.contains("broken.service failed to start"),
        "{failure:?}"
    );
    assert!(failure.log.contains("because of this"), "{failure:?}");
    // A new text of the unit is what counts next, without a hand.
    let unit = unit.replace("exit 1", "exit 0");
    ask(&remote, Request::Write(vec![text(path, 0o644, &unit)]));
    ask(&remote, start);
    let wait = Request::Wait {
        what: "nothing".into(),
        probe: Probe::Command(vec!["false".into()]),
        unit: Some("broken.service".into()),
        seconds: 8,
    };
    let mut words = 0;
    let failure = remote.call(&wait, &mut |_| words += 1).unwrap_err();
    // One after five seconds, and the end.
    assert_eq!(words, 2);
    assert!(failure.log.contains("because of this"), "{failure:?}");
}

#[test]
fn one_changes_a_host_and_a_holder_that_is_gone_holds_nothing() {
    let mut network = Network::new().unwrap();
    let root = Root::get().unwrap();
    let mut host = RealHost::new(&root, network.host("worker-1").unwrap()).unwrap();
    host.boot().unwrap();
    let ann = Operator::new(&mut network, &host.ssh_config());
    let bob = Operator::new(&mut network, &host.ssh_config());
    let (first, second) = (ann.connect(&spec(&host)), bob.connect(&spec(&host)));
    let (first, second) = (first.unwrap(), second.unwrap());
    lock(&first, "ann").unwrap();
    let refused = lock(&second, "bob").unwrap_err().error;
    assert!(
        refused.contains("ann holds the lock for `apply`"),
        "{refused}"
    );
    drop(first);
    lock(&second, "bob").unwrap();
    drop(second);

    // Its provisioner dies in the middle of something. That comes to its end, and the next one waits for it.
    let first = ann.connect(&spec(&host)).unwrap();
    lock(&first, "ann").unwrap();
    let some = Request::Run(Command {
        line: vec!["sleep".into(), "4".into()],
        seconds: 60,
        ..Command::default()
    });
    std::thread::scope(|scope| {
        let dying = scope.spawn(|| first.call(&some, &mut |_| {}));
        let begun = || host.succeed(&["pgrep", "-x", "sleep"]).is_ok();
        harness::wait::until_true("the command to begin", begun).unwrap();
        for ssh in ann.place.namespace.processes() {
            let pid = nix::unistd::Pid::from_raw(ssh.cast_signed());
            nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).unwrap();
        }
        dying.join().unwrap().unwrap_err();
    });
    let second = bob.connect(&spec(&host)).unwrap();
    lock(&second, "bob").unwrap();
    host.succeed(&["pgrep", "-x", "sleep"]).unwrap_err();
    drop(second);

    // Its agent is killed: it gives nothing back.
    let first = ann.connect(&spec(&host)).unwrap();
    lock(&first, "ann").unwrap();
    host.succeed(&[
        "pkill",
        "-KILL",
        "-f",
        "/opt/gatehouse/store/[0-9a-f]* agent",
    ])
    .unwrap();
    let lost = first.call(&Request::Unlock, &mut |_| {}).unwrap_err();
    assert_eq!(lost.error, "the connection to worker-1 was lost");
    let second = bob.connect(&spec(&host)).unwrap();
    lock(&second, "bob").unwrap();
    drop(second);

    // Its operator's cable is pulled: for the host nothing has ended.
    let first = ann.connect(&spec(&host)).unwrap();
    lock(&first, "ann").unwrap();
    network.unplug(&ann.place).unwrap();
    let begun = Instant::now();
    let long = Request::Run(Command {
        line: vec!["sleep".into(), "600".into()],
        seconds: 600,
        ..Command::default()
    });
    first.call(&long, &mut |_| {}).unwrap_err();
    println!("noticed after {} s", begun.elapsed().as_secs());
    assert!(begun.elapsed() < Duration::from_secs(60));
    let second = bob.connect(&spec(&host)).unwrap();
    harness::wait::until_true("the lock to expire", || lock(&second, "bob").is_ok()).unwrap();
    println!("taken over after {} s", begun.elapsed().as_secs());
}

#[test]
fn whatever_is_in_the_way_is_named() {
    let mut network = Network::new().unwrap();
    let root = Root::get().unwrap();
    let [mut host, mut bastion] = ["worker-1", "bastion"]
        .map(|name| RealHost::new(&root, network.host(name).unwrap()).unwrap());
    host.boot().unwrap();
    bastion.boot().unwrap();
    let (good, other) = (host.ssh_config(), bastion.ssh_config());
    let operator = Operator::new(&mut network, &good);
    let to = spec(&host);

    let unknown = format!("UserKnownHostsFile /dev/null\n{good}");
    let trouble = operator.trouble(&to, &unknown);
    assert!(matches!(trouble, Trouble::UnknownKey { .. }), "{trouble}");
    // The bastion's keys for the host's address.
    let address = host.host().v4.to_string();
    let wrong = other.replace(&bastion.host().v4.to_string(), &address);
    let trouble = operator.trouble(&to, &wrong);
    assert!(matches!(trouble, Trouble::ChangedKey { .. }), "{trouble}");
    let known = good.lines().find(|it| it.contains("UserKnownHostsFile"));
    let trouble = operator.trouble(&to, &format!("{}\n{wrong}", known.unwrap()));
    assert!(matches!(trouble, Trouble::Refused { .. }), "{trouble}");
    let mut nobody = to.clone();
    nobody.address = "10.77.0.99".parse().unwrap();
    let trouble = operator.trouble(&nobody, &good);
    assert!(matches!(trouble, Trouble::NoRoute { .. }), "{trouble}");

    let ann = "useradd --create-home --shell /bin/bash ann && cp -r /root/.ssh /home/ann/ && chown -R ann: /home/ann";
    host.succeed(&["sh", "-c", ann]).unwrap();
    let mut user = to.clone();
    user.ssh.user = Some("ann".into());
    let trouble = operator.trouble(&user, &good);
    assert!(matches!(trouble, Trouble::NoSudo { .. }), "{trouble}");
    host.write(
        "/etc/sudoers.d/gatehouse",
        b"ann ALL=(ALL) NOPASSWD: ALL\n",
        0o440,
    )
    .unwrap();
    // A login script may print anything, also without a newline.
    host.write("/home/ann/.bashrc", b"printf title\n", 0o644)
        .unwrap();
    let remote = operator.connect(&user).unwrap();
    lock(&remote, "ann").unwrap();
    drop(remote);

    host.write("/etc/sudoers.d/tty", b"Defaults requiretty\n", 0o440)
        .unwrap();
    let trouble = operator.connect(&user).unwrap_err();
    assert!(matches!(trouble, Trouble::RequireTty { .. }), "{trouble}");

    let mut behind = to.clone();
    behind.ssh.bastion = Some(format!("root@{}", bastion.host().v4));
    let trouble = operator.trouble(&behind, &good);
    let named = bastion.host().v4.to_string();
    assert!(
        matches!(&trouble, Trouble::UnknownKey { unknown, .. } if *unknown == named),
        "{trouble}"
    );
    let config = operator.client.ssh_config.as_ref().unwrap();
    folder::write(config, format!("{good}{other}")).unwrap();
    let remote = operator.connect(&behind).unwrap();
    let came = facts(&remote, Query::default());
    assert_eq!(came.machine.name, "worker-1");
    let peers = host.succeed(&["sh", "-c", "ss -Htn sport = :22"]).unwrap();
    assert!(peers.contains(&named), "not by the bastion: {peers}");
    drop(remote);

    host.write("/usr/local/bin/uname", b"#!/bin/sh\necho riscv64\n", 0o755)
        .unwrap();
    let trouble = operator.connect(&to).unwrap_err();
    assert!(matches!(trouble, Trouble::Architecture { .. }), "{trouble}");
}

fn sha256(text: &str) -> String {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    let sum = harness::tool::Tool::new("sha256sum").args([file.path()]);
    sum.succeed().unwrap()[..64].to_owned()
}

/// An NSS module with one user. It crashes a static binary that loads it, as one from another glibc can.
const NSS_MODULE: &str = r#"
    #include <pwd.h>
    #include <string.h>
    #include <unistd.h>
    static int found(int is_match, struct passwd *user) {
        char own[256] = "";
        readlink("/proc/self/exe", own, 255);
        if (strstr(own, "/opt/gatehouse/")) __builtin_trap();
        if (is_match) *user = (struct passwd){"remote", "x", 4242, 4243, "", "/", "/bin/false"};
        return is_match;
    }
    int _nss_remote_getpwnam_r(char *name, struct passwd *user) { return found(!strcmp(name, "remote"), user); }
    int _nss_remote_getpwuid_r(uid_t uid, struct passwd *user) { return found(uid == 4242, user); }
"#;

#[test]
fn users_of_an_nss_module_are_found_without_loading_it() {
    let mut network = Network::new().unwrap();
    let root = Root::get().unwrap();
    let mut host = RealHost::new(&root, network.host("worker-1").unwrap()).unwrap();
    host.boot().unwrap();
    let operator = Operator::new(&mut network, &host.ssh_config());
    let module = operator.folder.path().join("module.so");
    let cc = Tool::new("cc").args(["-shared", "-fPIC", "-xc", "-", "-o"]);
    cc.args([&module]).input(NSS_MODULE).succeed().unwrap();
    host.copy_in(&module, "/usr/lib/libnss_remote.so.2", 0o644)
        .unwrap();
    host.write("/etc/nsswitch.conf", b"passwd: files remote\n", 0o644)
        .unwrap();

    let remote = operator.connect(&spec(&host)).unwrap();
    lock(&remote, "ann").unwrap();
    let file = NewFile {
        owner: Some("remote".into()),
        ..text("/etc/app.conf", 0o600, "")
    };
    ask(&remote, Request::Write(vec![file]));
    let ids = host.succeed(&["stat", "--format=%u:%g", "/etc/app.conf"]);
    assert_eq!(ids.unwrap().trim(), "4242:4243");
    let found = &facts(&remote, Query::default()).files["/etc/app.conf"];
    assert!(
        matches!(found, FileFact::File { owner, .. } if owner == "remote"),
        "{found:?}"
    );
}
