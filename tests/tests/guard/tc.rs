//! The fallback to classic tc. The drill `debian_kernel` runs it on a real Linux 6.1.

use std::sync::atomic::{AtomicU64, Ordering};

use harness::guard::worker;
use harness::tool::Tool;
use harness::wait::until_true;
use nix::libc;
use nodeguard::bpf::{Mode, Plane, State, teardown};
use nodeguard::status::Health;

use crate::bpf_scene::Scene;
use crate::frames::KUBELET;

/// Cilium's slot, with a classic BPF program that matches every packet and so ends the chain.
const ACCEPT_ALL: &str =
    "filter add dev eth0 ingress prio 1 handle 1 bpf bytecode 1,6_0_0_4294967295";

/// Makes `BPF_LINK_CREATE` fail as it does for tcx on Linux 6.1, in this thread and all that it starts.
fn disable_tcx() {
    const LINK_CREATE: u32 = 28;
    let instruction = |code: u32, k, jf| libc::sock_filter {
        code: code as u16,
        jt: 0,
        jf,
        k,
    };
    let load = |offset: usize| instruction(libc::BPF_LD | libc::BPF_ABS, offset as u32, 0);
    let skip_unless = |value, count| instruction(libc::BPF_JMP | libc::BPF_JEQ, value, count);
    let finish = |action| instruction(libc::BPF_RET, action, 0);
    let mut code = [
        load(std::mem::offset_of!(libc::seccomp_data, nr)),
        skip_unless(libc::SYS_bpf as u32, 3),
        load(std::mem::offset_of!(libc::seccomp_data, args)),
        skip_unless(LINK_CREATE, 1),
        finish(libc::SECCOMP_RET_ERRNO | libc::EINVAL as u32),
        finish(libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog {
        len: code.len() as u16,
        filter: code.as_mut_ptr(),
    };
    let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
    // SAFETY: the kernel only reads `program` and its `len` instructions, which outlive the call.
    let result = unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) };
    assert_eq!(result, 0);
}

fn scene() -> Scene {
    let scene = Scene::new("tc");
    disable_tcx();
    scene
}

/// Runs `tc` on the node; `_` is a space within an argument.
fn tc(scene: &Scene, line: &str) -> String {
    let tool = Tool::new("tc").args(line.split(' ').map(|it| it.replace('_', " ")));
    tool.namespace(Some(&scene.node.namespace))
        .succeed()
        .unwrap()
}

fn filters(scene: &Scene) -> String {
    tc(scene, "filter show dev eth0 ingress")
}

fn has_drifted(scene: &Scene, plane: &mut Plane) -> bool {
    let drifted = scene.node.namespace.run(|| plane.check());
    !drifted.unwrap().is_empty()
}

fn attach(scene: &Scene, plane: &mut Plane) {
    let state = scene.attach(plane, Mode::Tcx);
    assert!(matches!(state, State::Classic(None)), "{state:?}");
    assert!(!has_drifted(scene, plane));
    assert_eq!(filters(scene).matches("nodeguard").count(), 1);
}

fn remove(scene: &Scene) {
    let pins = scene.pins();
    scene.node.namespace.run(|| teardown(&pins)).unwrap();
}

fn is_open(scene: &Scene) -> bool {
    scene.reaches(&scene.stranger, scene.node.v4, KUBELET)
}

#[test]
fn the_filter_outlives_its_process_and_the_pins_until_teardown() {
    let scene = scene();
    let before = tc(&scene, "qdisc show");
    for _ in 0..2 {
        attach(&scene, &mut scene.load());
    }
    Tool::new("umount").args([scene.pins()]).succeed().unwrap();
    scene.assert_enforced();
    remove(&scene);
    assert!(is_open(&scene));
    assert_eq!(tc(&scene, "qdisc show"), before);
}

#[test]
fn an_upgrade_lets_no_packet_through() {
    let scene = scene();
    let frame = scene.datagram().frame();
    scene.send(&frame, 1);
    until_true("an unguarded packet arrives", || scene.received() == 1).unwrap();
    attach(&scene, &mut scene.load());
    let sent = AtomicU64::new(0);
    std::thread::scope(|scope| {
        let upgrades = scope.spawn(|| {
            until_true("the flood begins", || sent.load(Ordering::Relaxed) > 0).unwrap();
            (0..10).for_each(|_| attach(&scene, &mut scene.load()));
        });
        scene.flood(&frame, &sent, |_| upgrades.is_finished());
    });
    assert_eq!(scene.received(), 1, "of {sent:?} packets");
}

#[test]
fn a_deleted_or_overtaken_filter_is_repaired() {
    let scene = scene();
    let mut plane = scene.load();
    attach(&scene, &mut plane);
    for damage in [
        "filter del dev eth0 ingress",
        "qdisc del dev eth0 clsact",
        ACCEPT_ALL,
    ] {
        tc(&scene, damage);
        assert!(is_open(&scene), "{damage}");
        assert!(has_drifted(&scene, &mut plane), "{damage}");
        attach(&scene, &mut plane);
        scene.assert_enforced();
    }
    remove(&scene);
    assert!(filters(&scene).contains("bytecode"), "the qdisc is in use");
}

#[test]
fn other_filters_and_qdiscs_stay_and_run_after_the_guard() {
    for qdisc in ["clsact", "ingress"] {
        let scene = scene();
        tc(&scene, &format!("qdisc add dev eth0 {qdisc}"));
        attach(&scene, &mut scene.load());
        remove(&scene);
        tc(
            &scene,
            &format!("{ACCEPT_ALL} action mirred egress mirror dev lo"),
        );
        let before = filters(&scene);
        attach(&scene, &mut scene.load());
        let mirrored = || {
            let statistics = tc(&scene, "-s filter show dev eth0 ingress");
            let mut words = statistics.split_once(" bytes ").unwrap().1.split(' ');
            words.next().unwrap().parse::<u64>().unwrap()
        };
        let count = mirrored();
        scene.assert_enforced();
        assert!(mirrored() >= count + 4, "one for each accepted connection");
        remove(&scene);
        assert_eq!(filters(&scene), before);
    }
}

#[test]
fn a_filter_that_cannot_be_overtaken_is_reported() {
    let scene = scene();
    tc(&scene, "qdisc add dev eth0 clsact");
    tc(
        &scene,
        "filter add dev eth0 ingress prio 1 protocol ip u32 match ip dport 9 0xffff classid 1:1",
    );
    let mut plane = scene.load();
    let state = scene.attach(&mut plane, Mode::Tcx);
    assert!(
        matches!(&state, State::Classic(Some(it)) if it.contains("priority 1")),
        "{state:?}"
    );
    scene.assert_enforced();
    assert!(!has_drifted(&scene, &mut plane));
    tc(&scene, "filter del dev eth0 ingress prio 1");
    assert!(has_drifted(&scene, &mut plane));
    attach(&scene, &mut plane);
}

#[test]
fn the_daemon_is_healthy_and_maintains_both_directions() {
    // Daemons inherit from the harness's one spawning thread, so this needs a process of its own.
    const CHILD: &str = "GATEHOUSE_WITHOUT_TCX";
    if std::env::var_os(CHILD).is_none() {
        let this = Tool::new(std::env::current_exe().unwrap().to_str().unwrap());
        let this = this.args(["tc::the_daemon_is"]).environment(CHILD, "1");
        let output = this.run().unwrap().stdout;
        assert!(output.contains(" 1 passed;"), "{output}");
        return;
    }
    disable_tcx();
    let mut scene = worker::Scene::guarded("tc-daemon").unwrap();
    let status = scene.guard.status().unwrap();
    assert_eq!(status.health, Health::Ok, "{status:?}");
    assert_eq!(status.bpf.devices[0].attached, "tc");
    scene.on_worker("tc qdisc del dev eth0 clsact");
    for direction in ["ingress", "egress"] {
        let show = format!("tc filter show dev eth0 {direction}");
        until_true(&show, || scene.on_worker(&show).contains("nodeguard")).unwrap();
    }
    scene.assert_enforced();
    assert!(scene.guard.dropped("bpf").unwrap() > 0);

    scene.guard.kill();
    scene.guard.files.bpf = "off";
    scene.guard.write().unwrap();
    scene.guard.start().unwrap();
    assert!(!scene.on_worker("tc qdisc show").contains("clsact"));
    scene.finish();
}
