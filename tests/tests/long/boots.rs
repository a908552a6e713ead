//! nodeguard on real hosts: from the first moment of the network on, through reboots, loss of power
//! and the end of the daemon, nothing of a stranger reaches an isolated port. Needs root.

#![allow(clippy::print_stdout, reason = "the counts are what a reader wants")]

use harness::guard::real_host::{
    Counts, GuardHost, Knocker, OPEN_PORT, Onslaught, answers, isolated_ports, watch_answers,
};
use harness::hosts::namespace::{Host, Network};
use harness::hosts::real_host::{End, Root};
use harness::tool::Output;
use harness::wait;
use serde_json::Value;

/// Frames that each phase of a test takes at least, so that the file's come to more than a million.
const FRAMES: u64 = 60_000;

/// What `nodeguard status` ends with.
const OK: i32 = 0;
const OPEN: i32 = 1;
const DEGRADED: i32 = 3;

const DAMAGED: &str = "cluster: [damaged\n";

/// The isolated port that clients try: kubelet's.
const PORT: u16 = 10250;

struct Scene {
    guarded: GuardHost,
    stranger: Host,
    peer: Host,
    /// Answers that the stranger had before the phase that counts.
    answers_before: u64,
    _network: Network,
}

impl Scene {
    /// A host that is off and has no policy, and two others.
    fn new() -> Self {
        let root = Root::get().unwrap();
        let mut network = Network::new().unwrap();
        let host = network.host("guarded").unwrap();
        let stranger = network.host("stranger").unwrap();
        let peer = network.host("peer").unwrap();
        watch_answers(&stranger, &host).unwrap();
        let guarded = GuardHost::new(&root, host, &stranger, &peer).unwrap();
        Self {
            guarded,
            stranger,
            peer,
            answers_before: 0,
            _network: network,
        }
    }

    /// The same with a policy: it has run, followed its files, and is on.
    fn with_policy() -> Self {
        let mut scene = Self::new();
        scene.run_with_policy();
        scene
    }

    fn run_with_policy(&mut self) {
        self.guarded.write_peers().unwrap();
        let _flood = self.flood(&self.stranger);
        self.guarded.real.boot().unwrap();
        self.guarded.wait_for_status(OK).unwrap();
    }

    fn flood(&self, from: &Host) -> Onslaught {
        Onslaught::begin(from, self.guarded.real.host()).unwrap()
    }

    fn knocks(&self, from: &Host, port: u16) -> Knocker {
        Knocker::begin(from, self.guarded.real.host(), port).unwrap()
    }

    /// What the stranger has got, whatever the host's own counters say.
    fn answers(&self) -> u64 {
        answers(&self.stranger).unwrap() - self.answers_before
    }

    fn counts(&self) -> Counts {
        self.guarded.counts().unwrap()
    }

    fn systemctl(&self, arguments: &[&str]) {
        let command = [&["systemctl"], arguments].concat();
        self.guarded.real.succeed(&command).unwrap();
    }

    /// Waits for more of a flood that runs, and insists that nothing of it came through.
    fn endure(&self, what: &str) {
        self.guarded.wait_for_frames(FRAMES).unwrap();
        let counts = self.counts();
        println!("{what}: {counts:?}");
        self.assert_shut(&counts);
    }

    fn assert_shut(&self, counts: &Counts) {
        assert!(
            counts.open_through > 0,
            "the flood is a live one: {counts:?}"
        );
        assert_eq!(counts.stranger_through, 0, "{counts:?}");
        assert_eq!(self.answers(), 0, "replies to the untrusted source");
    }
}

fn drops(status: &Value, plane: &str) -> u64 {
    let drops = status["drops"].as_array().unwrap().iter();
    drops
        .filter(|it| it["plane"] == plane)
        .map(|it| it["packets"].as_u64().unwrap())
        .sum()
}

fn problems(status: &Value) -> String {
    status["problems"].to_string()
}

#[test]
fn a_first_boot_shuts_everything_until_the_peers_are_known() {
    let mut scene = Scene::new();
    let floods = [&scene.stranger, &scene.peer].map(|from| scene.flood(from));
    let isolated = [&scene.stranger, &scene.peer].map(|from| scene.knocks(from, PORT));
    let open = scene.knocks(&scene.stranger, OPEN_PORT);
    let took = scene.guarded.real.boot().unwrap();
    println!("running after {} ms", took.as_millis());

    // While the boot unit alone was there.
    let first = scene.guarded.counts_under_fire().unwrap();
    println!("before the daemon: {first:?}");
    assert!(first.stranger_arrived > 0 && first.peer_arrived > 0);
    assert_eq!((first.stranger_through, first.peer_through), (0, 0));
    let (code, status) = scene.guarded.status().unwrap();
    assert_eq!(code, DEGRADED, "{status:#}");
    assert!(problems(&status).contains("there is no policy yet"));

    scene.endure("first boot: no policy");
    assert_eq!(scene.counts().peer_through, 0);
    let open = open.end();
    println!("to an open port: {open:?}");
    assert!(open.answered > 0);
    for knocker in isolated {
        let knocks = knocker.end();
        assert!(knocks.tried > 0 && knocks.answered == 0, "{knocks:?}");
    }
    let ssh = scene
        .guarded
        .real
        .ssh(&scene.stranger.namespace, "hostname");
    assert_eq!(ssh.unwrap().stdout, "guarded\n");
    for port in isolated_ports() {
        scene.guarded.reaches_itself(port).unwrap();
    }

    let [of_stranger, of_peer] = floods;
    println!("the peer has sent {}", of_peer.end().unwrap());
    scene.guarded.write_peers().unwrap();
    scene.guarded.wait_for_status(OK).unwrap();
    for port in isolated_ports() {
        assert!(scene.guarded.answers(&scene.peer, port), "{port}");
        assert!(!scene.guarded.answers(&scene.stranger, port), "{port}");
    }
    assert!(scene.counts().peer_through > 0);
    scene.endure("first boot: peers added later");
    println!("the stranger has sent {}", of_stranger.end().unwrap());
}

#[test]
fn a_reboot_enforces_the_last_good_policy_before_there_is_a_network() {
    let mut scene = Scene::with_policy();
    let flood = scene.flood(&scene.stranger);
    // From here on, whatever is enforced after a boot is the boot unit's doing.
    scene.systemctl(&["disable", "--quiet", "nodeguard.service"]);
    let config = "/etc/nodeguard/nodeguard.yaml";
    let stored = "/var/lib/nodeguard/policy.json";

    reboot(&mut scene, "plain reboot", true);

    scene.guarded.write_config_as(DAMAGED).unwrap();
    reboot(&mut scene, "with nodeguard.yaml corrupt", true);
    let log = scene
        .guarded
        .real
        .journal("nodeguard-boot.service")
        .unwrap();
    assert!(log.contains(config), "it is told: {log}");
    scene.guarded.write_config("").unwrap();

    // Debian's own configuration, which flushes everything at its start and at its end.
    scene.systemctl(&["unmask", "--quiet", "nftables.service"]);
    scene.systemctl(&["enable", "--quiet", "nftables.service"]);
    let text = scene.guarded.real.succeed(&["cat", "/etc/nftables.conf"]);
    assert!(text.unwrap().contains("flush ruleset"));
    reboot(&mut scene, "with nftables.service", true);
    let tables = scene.guarded.real.succeed(&["nft", "list", "tables"]);
    assert!(tables.unwrap().contains("table inet filter"), "it has run");

    let cut = ["truncate", "--size", "100", stored];
    scene.guarded.real.succeed(&cut).unwrap();
    reboot(&mut scene, "with the saved policy corrupt", false);
    let log = scene
        .guarded
        .real
        .journal("nodeguard-boot.service")
        .unwrap();
    assert!(log.contains(stored), "it is told: {log}");

    the_files_are_read_again(&scene);
    a_daemon_that_cannot_start_enforces_what_was_last_good(&scene);
    println!("sent: {}", flood.end().unwrap());
}

fn the_files_are_read_again(scene: &Scene) {
    scene.systemctl(&["start", "nodeguard.service"]);
    scene.guarded.wait_for_status(OK).unwrap();
    assert!(scene.guarded.answers(&scene.peer, PORT));
    scene.endure("corrupt policy: with the daemon");
}

/// Each time before it gives up.
fn a_daemon_that_cannot_start_enforces_what_was_last_good(scene: &Scene) {
    scene.guarded.write_config_as(DAMAGED).unwrap();
    scene.systemctl(&["restart", "--no-block", "nodeguard.service"]);
    scene.guarded.wait_for_status(DEGRADED).unwrap();
    scene.endure("corrupt policy: with a daemon that cannot start");
    assert!(scene.guarded.answers(&scene.peer, PORT));
    scene.guarded.write_config("").unwrap();
    scene.guarded.wait_for_status(OK).unwrap();
}

/// A reboot under a flood that runs. The daemon is disabled.
fn reboot(scene: &mut Scene, what: &str, lets_peers_in: bool) {
    let real = &mut scene.guarded.real;
    real.run(&["systemctl", "--no-block", "reboot"]).unwrap();
    assert_eq!(real.wait_for_end().unwrap(), End::Reboot);
    // Without the daemon nobody keeps nftables.service from flushing everything at its end.
    scene.answers_before += scene.answers();
    let (stranger, peer) = [&scene.stranger, &scene.peer]
        .map(|from| scene.knocks(from, PORT))
        .into();
    let took = scene.guarded.real.boot().unwrap();
    println!("{what}: running after {} ms", took.as_millis());
    let first = scene.guarded.counts_under_fire().unwrap();
    assert!(first.stranger_arrived > 0, "{first:?}");
    assert_eq!(first.stranger_through, 0, "{first:?}");
    if lets_peers_in {
        let answered = || scene.guarded.answers(&scene.peer, PORT);
        wait::until_true("the peer to be let in", answered).unwrap();
    }
    let (stranger, peer) = (stranger.end(), peer.end());
    println!("{what}: a stranger's {stranger:?}; a peer's {peer:?}");
    assert_eq!(stranger.answered, 0);
    assert_eq!(peer.answered > 0, lets_peers_in);
    let (code, status) = scene.guarded.status().unwrap();
    assert_eq!(code, DEGRADED, "{status:#}");
    assert!(problems(&status).contains("the daemon is not running"));
    scene.endure(what);
}

#[test]
fn a_loss_of_power_changes_nothing_of_that() {
    let mut scene = Scene::with_policy();
    let flood = scene.flood(&scene.stranger);
    scene.endure("power loss: before");
    scene.guarded.real.kill().unwrap();
    let knocks = [&scene.stranger, &scene.peer].map(|from| scene.knocks(from, PORT));
    let took = scene.guarded.real.boot().unwrap();
    println!("running after {} ms", took.as_millis());
    let first = scene.guarded.counts_under_fire().unwrap();
    println!("before the daemon: {first:?}");
    assert!(first.stranger_arrived > 0, "{first:?}");
    assert_eq!(first.stranger_through, 0, "{first:?}");
    comes_up(&scene, "power loss: after", knocks, flood);
}

#[test]
fn a_shutdown_opens_nothing_although_nftables_service_flushes_everything() {
    // On a disk of its own, like /var on many a node: systemd unmounts it at shutdown, and first ends whoever needs it.
    let mut scene = Scene::new();
    let host = &mut scene.guarded.real;
    host.add_volume("/var/lib/nodeguard").unwrap();
    // It is mounted already; systemd lets units end with mounts that it has a file of.
    let unit = b"[Mount]\nWhere=/var/lib/nodeguard\nWhat=/dev/disk/by-label/state\n";
    let file = "/etc/systemd/system/var-lib-nodeguard.mount";
    host.write(file, unit, 0o644).unwrap();
    scene.run_with_policy();
    // nftables alone, since BPF would hide the hole.
    scene.guarded.write_config("bpf: off\n").unwrap();
    scene.systemctl(&["restart", "nodeguard.service"]);
    scene.guarded.wait_for_status(OK).unwrap();
    scene.systemctl(&["unmask", "--quiet", "nftables.service"]);
    let enable = ["enable", "--quiet", "--now", "nftables.service"];
    scene.systemctl(&enable);
    let tables = scene
        .guarded
        .real
        .succeed(&["nft", "list", "tables"])
        .unwrap();
    assert!(
        tables.contains("inet filter") && !tables.contains("witness"),
        "{tables}"
    );
    assert!(tables.contains("inet nodeguard"), "{tables}");

    let flood = scene.flood(&scene.stranger);
    let knocks = [&scene.stranger, &scene.peer].map(|from| scene.knocks(from, PORT));
    let took = scene.guarded.real.reboot().unwrap();
    println!("running after {} ms", took.as_millis());
    // From before it was told to reboot until it ran again, as seen from outside.
    assert_eq!(scene.answers(), 0);
    let last = ["journalctl", "--boot=-1", "--unit=nftables.service"];
    let log = scene.guarded.real.succeed(&last).unwrap();
    assert!(
        log.contains("Stopped nftables.service"),
        "it has flushed: {log}"
    );
    comes_up(&scene, "shutdown and boot: after", knocks, flood);
}

/// The end of a boot with a policy: everything is well, and of the stranger and the peer, who tried
/// to connect all the while under this flood, the peer alone was answered.
fn comes_up(scene: &Scene, what: &str, knocks: [Knocker; 2], flood: Onslaught) {
    scene.guarded.wait_for_status(OK).unwrap();
    scene.endure(what);
    let [stranger, peer] = knocks.map(Knocker::end);
    println!("a stranger's {stranger:?}; a peer's {peer:?}");
    assert_eq!(stranger.answered, 0);
    assert!(peer.answered > 0);
    println!("sent: {}", flood.end().unwrap());
}

#[test]
fn the_end_of_the_daemon_opens_nothing_and_teardown_alone_does() {
    let scene = Scene::with_policy();
    let flood = scene.flood(&scene.stranger);
    killed_it_comes_back(&scene);
    stopped_it_leaves_both_planes(&scene);
    flushed_without_it_bpf_alone_keeps_the_ports_shut(&scene);
    without_bpf_it_mends_a_flush(&scene);
    without_either_a_flush_opens(&scene);
    teardown_is_refused_while_it_runs_and_opens_afterwards(&scene);
    println!("sent: {}", flood.end().unwrap());
}

/// What BPF has pinned, so that it outlives the daemon.
fn pins(scene: &Scene) -> Output {
    let list = ["ls", "/run/nodeguard/bpf/links"];
    scene.guarded.real.run(&list).unwrap()
}

fn killed_it_comes_back(scene: &Scene) {
    let first = scene.guarded.wait_for_status(OK).unwrap()["daemon"]["pid"].clone();
    assert!(!pins(scene).stdout.is_empty(), "{:?}", pins(scene));
    scene.systemctl(&["kill", "--signal", "KILL", "nodeguard.service"]);
    scene.endure("daemon: killed");
    wait::until_true("another daemon", || {
        let status = scene.guarded.status();
        status.is_ok_and(|(code, status)| code == OK && status["daemon"]["pid"] != first)
    })
    .unwrap();
}

fn stopped_it_leaves_both_planes(scene: &Scene) {
    scene.systemctl(&["stop", "nodeguard.service"]);
    let status = scene.guarded.wait_for_status(DEGRADED).unwrap();
    assert!(problems(&status).contains("the daemon is not running"));
    assert!(
        !pins(scene).stdout.is_empty(),
        "what was pinned is gone: {:?}",
        pins(scene)
    );
    let before = scene.counts().stranger_arrived;
    scene.endure("daemon: stopped");
    assert_eq!(scene.counts().stranger_arrived, before, "BPF still drops");
    assert!(scene.guarded.answers(&scene.peer, PORT));
}

/// The flush is somebody else's.
fn flushed_without_it_bpf_alone_keeps_the_ports_shut(scene: &Scene) {
    scene.guarded.flush_ruleset().unwrap();
    let status = scene.guarded.wait_for_status(OPEN).unwrap();
    assert!(problems(&status).contains("nftables: "), "{status:#}");
    scene.endure("daemon: stopped and flushed, BPF only");
    scene.systemctl(&["start", "nodeguard.service"]);
    scene.guarded.wait_for_status(OK).unwrap();
}

fn without_bpf_it_mends_a_flush(scene: &Scene) {
    scene.guarded.write_config("bpf: off\n").unwrap();
    scene.systemctl(&["restart", "nodeguard.service"]);
    scene.guarded.wait_for_status(OK).unwrap();
    assert!(
        !pins(scene).status.success(),
        "BPF is gone: {:?}",
        pins(scene)
    );
    scene.endure("nftables only");
    scene.guarded.flush_ruleset().unwrap();
    scene.endure("nftables only: flushed while the daemon runs");
    scene.guarded.wait_for_status(OK).unwrap();
}

fn without_either_a_flush_opens(scene: &Scene) {
    scene.systemctl(&["stop", "nodeguard.service"]);
    scene.endure("nftables only: stopped");
    scene.guarded.flush_ruleset().unwrap();
    wait_for_a_hole(scene);
    scene.guarded.wait_for_status(OPEN).unwrap();
    scene.systemctl(&["start", "nodeguard.service"]);
    scene.guarded.wait_for_status(OK).unwrap();
    assert_no_more_comes_through(scene);
}

fn teardown_is_refused_while_it_runs_and_opens_afterwards(scene: &Scene) {
    let guarded = &scene.guarded;
    guarded.write_config("").unwrap();
    scene.systemctl(&["restart", "nodeguard.service"]);
    guarded.wait_for_status(OK).unwrap();
    let refused = guarded.real.run(&["nodeguard", "teardown"]).unwrap();
    assert!(
        refused.stderr.contains("the daemon is running"),
        "{refused:?}"
    );
    assert_eq!(refused.status.code(), Some(1));
    assert_no_more_comes_through(scene);

    scene.systemctl(&["stop", "nodeguard.service"]);
    guarded.real.succeed(&["nodeguard", "teardown"]).unwrap();
    wait_for_a_hole(scene);
    assert!(guarded.answers(&scene.stranger, PORT));
    guarded.wait_for_status(OPEN).unwrap();
    assert!(!pins(scene).status.success(), "{:?}", pins(scene));

    scene.systemctl(&["start", "nodeguard.service"]);
    guarded.wait_for_status(OK).unwrap();
    assert!(!guarded.answers(&scene.stranger, PORT));
}

/// After a hole, whose packets have been counted.
fn assert_no_more_comes_through(scene: &Scene) {
    let before = scene.counts().stranger_through;
    scene.guarded.wait_for_frames(FRAMES).unwrap();
    assert_eq!(scene.counts().stranger_through, before);
}

/// The proof that what counts would see one.
fn wait_for_a_hole(scene: &Scene) {
    let (counts, answers) = (scene.counts(), scene.answers());
    wait::until_true("the stranger to get through", || {
        scene.counts().stranger_through > counts.stranger_through + 1000
            && scene.answers() > answers
    })
    .unwrap();
}

#[test]
fn the_status_tells_what_is_missing() {
    let mut scene = Scene::new();
    let flood = scene.flood(&scene.stranger);
    let guarded = &mut scene.guarded;
    guarded.real.boot().unwrap();
    let status = guarded.wait_for_status(DEGRADED).unwrap();
    assert_eq!(status["policy"]["origin"], "shut");
    assert!(problems(&status).contains("the peer files list no nodes"));

    guarded.write_peers().unwrap();
    let status = guarded.wait_for_status(OK).unwrap();
    assert_eq!(status["health"], "ok");
    assert_eq!(
        status["problems"].as_array().unwrap().len(),
        0,
        "{status:#}"
    );
    assert_eq!(status["policy"]["origin"], "files");
    assert_eq!(status["nftables"]["owned"], true);
    let eth0 = &status["bpf"]["devices"][0];
    assert_eq!(
        (&eth0["name"], &eth0["attached"]),
        (&"eth0".into(), &"tcx".into())
    );
    guarded.wait_for_frames(FRAMES).unwrap();
    let (_, status) = guarded.status().unwrap();
    assert!(
        drops(&status, "bpf") > 0 && drops(&status, "nftables") > 0,
        "{status:#}"
    );

    guarded.write_config("no_such_field: true\n").unwrap();
    let status = guarded.wait_for_status(DEGRADED).unwrap();
    assert!(problems(&status).contains("no_such_field"), "{status:#}");
    guarded.write_config("").unwrap();
    guarded.wait_for_status(OK).unwrap();

    guarded
        .write_config("interfaces: [{name: eth0}, {name: eth7}]\n")
        .unwrap();
    let status = guarded.wait_for_status(DEGRADED).unwrap();
    assert!(problems(&status).contains("bpf on eth7"), "{status:#}");
    guarded.write_config("").unwrap();
    guarded.wait_for_status(OK).unwrap();

    let stop = ["systemctl", "stop", "nodeguard.service"];
    guarded.real.succeed(&stop).unwrap();
    let status = guarded.wait_for_status(DEGRADED).unwrap();
    assert!(problems(&status).contains("the daemon is not running"));
    assert_eq!(status["nftables"]["enforcing"], true);
    guarded.real.succeed(&["nodeguard", "teardown"]).unwrap();
    let status = guarded.wait_for_status(OPEN).unwrap();
    assert_eq!(status["health"], "open");
    assert_eq!(status["nftables"]["enforcing"], false);
    println!("sent: {}", flood.end().unwrap());
}
