//! Every rendered flag is one that the program has.

use config::cluster::IngressController;

use super::*;

/// Which releases of Kubernetes a list is of, and the list; `None`: of another program.
const LISTS: [(Option<u16>, &str); 10] = [
    (
        Some(20),
        include_str!("../../../../tests/flags/kubernetes-1.20.2.txt"),
    ),
    (
        Some(36),
        include_str!("../../../../tests/flags/kubernetes-1.36.2.txt"),
    ),
    (
        None,
        include_str!("../../../../tests/flags/etcd-3.4.23.txt"),
    ),
    (
        None,
        include_str!("../../../../tests/flags/etcd-3.5.30.txt"),
    ),
    (
        None,
        include_str!("../../../../tests/flags/dockerd-20.10.24.txt"),
    ),
    (
        None,
        include_str!("../../../../tests/flags/containerd-1.6.20.txt"),
    ),
    (
        None,
        include_str!("../../../../tests/flags/flanneld-0.28.9.txt"),
    ),
    (
        None,
        include_str!("../../../../tests/flags/ingress-nginx-1.3.1.txt"),
    ),
    (
        None,
        include_str!("../../../../tests/flags/ingress-nginx-1.15.1.txt"),
    ),
    (
        None,
        include_str!("../../../../tests/flags/nginx-ingress-5.5.4.txt"),
    ),
];

/// How often lists were asked; panics if one that has the program lacks the flag.
fn look_up(minor: u16, program: &str, flag: &str) -> usize {
    let wanted = format!("{program} --{flag}");
    let mut asked = 0;
    for (_, list) in LISTS
        .iter()
        .filter(|(of, _)| of.is_none_or(|it| it == minor))
    {
        let mut its = list
            .lines()
            .filter(|line| line.split(' ').next() == Some(program))
            .peekable();
        if its.peek().is_some() {
            asked += 1;
            assert!(its.any(|line| line == wanted), "1.{minor}: {wanted}");
        }
    }
    asked
}

fn name(argument: &str) -> Option<&str> {
    let argument = argument.trim();
    // F5's ingress controller takes one dash as well as two.
    let flag = argument.strip_prefix("--").or(argument.strip_prefix('-'))?;
    flag.split([' ', '=']).next()
}

#[test]
fn every_flag_of_a_unit_is_one_that_the_program_has() {
    const OURS: [&str; 3] = ["nodeguard", "provisioner", "router"];
    for cluster in Cluster::all() {
        let minor = cluster.stack.kubernetes.minor;
        for (_, _, components) in cluster.hosts() {
            for (path, text) in texts(&components) {
                let Some((_, line)) = text.split_once("\nExecStart=/opt/gatehouse/bin/") else {
                    continue;
                };
                let mut words = line.split(" \\\n");
                let program = words.next().expect("a program");
                let program = program.split([' ', '\n']).next().expect("a program");
                if OURS.contains(&program) {
                    continue;
                }
                let flags: Vec<&str> = words.filter_map(name).collect();
                assert!(!flags.is_empty(), "{path}");
                for flag in flags {
                    assert!(look_up(minor, program, flag) > 0, "no list has {program}");
                }
            }
        }
    }
}

#[test]
fn every_flag_of_an_ingress_controller_is_one_that_it_has() {
    for (controller, program, lists) in [
        (
            IngressController::IngressNginx,
            "nginx-ingress-controller",
            2,
        ),
        (IngressController::F5, "nginx-ingress", 1),
    ] {
        let Cluster { spec, stack, .. } = Cluster::new(SINGLE, 36, None);
        let manifest = ingress::controller(controller, &spec, &stack, "");
        let set = manifest.objects.last().expect("a DaemonSet");
        let arguments = &set["spec"]["template"]["spec"]["containers"][0]["args"];
        let arguments = arguments.as_array().expect("arguments").iter();
        let arguments = arguments.map(|it| it.as_str().expect("a text"));
        let own = format!("/{program}");
        let arguments = arguments.filter(|it| *it != own);
        let flags: Vec<&str> = arguments.map(|it| name(it).expect("a flag")).collect();
        assert!(flags.contains(&"ingress-class"), "{flags:?}");
        for flag in flags {
            assert_eq!(look_up(20, program, flag), lists);
        }
    }
}
