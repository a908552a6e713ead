//! The provisioner makes a cluster on one bare host; people use it through the router; and the host becomes what it was
//! before. Needs root.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::images::Image;
use harness::cluster::parts::{Parts, Release};
use harness::cluster::provisioned::objects::{ingress, web};
use harness::cluster::provisioned::{ClusterPlan, Person, Site, done};
use harness::cluster::wait;
use harness::guard::knock;
use nix::sys::signal::Signal;

/// Everything that people do with kubectl, through the router and with the guard on.
fn use_kubectl(person: &Person, port: u16) {
    let listed = person.kubectl(&["get", "nodes"]).unwrap();
    assert!(listed.contains(" Ready "), "{listed}");
    let said = person
        .kubectl(&["exec", "deploy/shop", "--", "hostname"])
        .unwrap();
    assert!(said.starts_with("shop-"), "{said}");
    let echoed = person.kubectl_with(&["exec", "-i", "deploy/shop", "--", "cat"], "to and fro\n");
    assert_eq!(echoed.unwrap(), "to and fro\n");
    let pod = said.trim();
    let there = format!("{pod}:/tmp/there-{port}");
    person.kubectl(&["cp", "cluster.yaml", &there]).unwrap();
    person
        .kubectl(&["cp", &there, &format!("back-{port}")])
        .unwrap();
    let counted = person
        .kubectl(&["exec", pod, "--", "wc", "-c", &format!("/tmp/there-{port}")])
        .unwrap();
    let size = counted.split_whitespace().next().unwrap().parse::<u32>();
    assert!(size.is_ok_and(|it| it > 100), "{counted}");
    let forwarded = format!("{port}:80");
    let name = format!("forward-{port}");
    let mut forward = person
        .start(&name, &["port-forward", "svc/shop", &forwarded])
        .unwrap();
    wait::until("the forwarded port to answer", || {
        person
            .get(&format!("http://localhost:{port}/"))
            .ok()
            .filter(|it| it.contains("shop-"))
    })
    .unwrap_or_else(|error| panic!("{error:#}: {}", forward.log()));
    forward.stop();
    let name = format!("watch-{port}");
    let mut watch = person
        .start(&name, &["get", "configmaps", "--watch"])
        .unwrap();
    let made = format!("made-{port}");
    wait::until_true("the watch to begin", || watch.log().contains("NAME")).unwrap();
    person.kubectl(&["create", "configmap", &made]).unwrap();
    wait::until_true("the watch to tell of it", || watch.log().contains(&made)).unwrap();
    watch.stop();
}

/// Whoever is given access to a cluster gets what was said, and until it is revoked.
fn give_access_to_others(site: &Site) {
    let give = |name: &str, arguments: &[&str]| {
        let command = [&["credentials", "create", name], arguments].concat();
        site.given(name, &command, "solo", Release::Newer).unwrap()
    };
    let forbidden = |person: &Person, arguments: &[&str]| {
        let refused = person.try_kubectl(arguments, "").unwrap();
        assert!(
            refused.stderr.to_lowercase().contains("forbidden"),
            "{refused:?}"
        );
    };
    let jane = give("jane", &["--expires", "30d"]);
    assert!(
        jane.kubectl(&["get", "pods", "-A"])
            .unwrap()
            .contains("shop-")
    );
    forbidden(&jane, &["get", "secrets"]);
    forbidden(&jane, &["create", "configmap", "of-jane"]);
    let here = [
        "--expires",
        "90d",
        "--role",
        "edit",
        "--namespace",
        "default",
    ];
    let ci = give("ci", &here);
    ci.kubectl(&["create", "configmap", "of-ci"]).unwrap();
    forbidden(&ci, &["get", "pods", "-n", "kube-system"]);

    let listed = site.provision(&["credentials", "list"], 0).unwrap().stdout;
    assert!(listed.contains("jane") && listed.contains("ci"), "{listed}");
    site.provision(&["credentials", "revoke", "jane"], 0)
        .unwrap();
    wait::until_true("the end of what was revoked", || {
        let refused = jane.try_kubectl(&["get", "pods"], "").unwrap();
        refused.stderr.contains("Unauthorized") || refused.stderr.contains("must be logged in")
    })
    .unwrap();
    ci.kubectl(&["get", "pods"]).unwrap();
}

/// The runtime has run with other settings, as an earlier provisioner leaves it: it gets today's, and its containers run on.
fn the_runtime_gets_new_settings(site: &Site, runtime: &str) {
    let (file, earlier) = match runtime {
        "docker" => ("/etc/docker/daemon.json", "s/10m/20m/"),
        _ => (
            "/etc/containerd/config.toml",
            "s|containerd/opt|containerd/old|",
        ),
    };
    let host = site.host("m1");
    let servers = || {
        host.succeed(&["pgrep", "--oldest", "--full", "httpd"])
            .unwrap()
    };
    let before = servers();
    host.succeed(&["sed", "-i", earlier, file]).unwrap();
    host.succeed(&["systemctl", "restart", runtime]).unwrap();
    let applied = site.apply().unwrap();
    assert!(applied.contains(&format!("update {runtime}")), "{applied}");
    assert_eq!(servers(), before);
}

fn breaking_the_lock_stops_its_holder(site: &Site) {
    let lock = |command, status| site.provision(&["lock", command], status).unwrap().stdout;
    let mut holder = site
        .start_provisioner("holder", &["apply", "--yes"])
        .unwrap();
    wait::until_true("the first step", || {
        assert!(holder.ended().is_none(), "{}", holder.log());
        !done(&site.journal("solo")).is_empty()
    })
    .unwrap();
    holder.signal(Signal::SIGSTOP);
    let (shown, pid) = (lock("show", 1), holder.pid().to_string());
    assert!(
        ["m1", "apply", &pid].iter().all(|it| shown.contains(it)),
        "{shown}"
    );
    let broken = lock("break", 0);
    assert!(broken.ends_with("The locks are released.\n"), "{broken}");
    assert_eq!(lock("show", 0), "No host is locked.\n");
    holder.signal(Signal::SIGCONT);
    let status = wait::until("the holder to exit", || holder.ended()).unwrap();
    let log = holder.log();
    assert!(
        status.code() == Some(1) && log.contains("the lock was lost"),
        "{log}"
    );
}

/// All of it, with this container runtime. A log that somebody follows is silent for at least `silence`.
pub(crate) fn run(bundle: &Bundle, runtime: &'static str, silence: Duration) {
    let site = Site::start("single", &["m1"], bundle.folder()).unwrap();
    if runtime == "docker" {
        // Debian's dockerd is linked with it.
        site.host("m1").install(&["libdevmapper1.02.1"]).unwrap();
    }
    let plan = ClusterPlan {
        name: "solo",
        masters: 1,
        workers: 0,
        runtime,
        more: String::new(),
    };
    site.write_cluster(&plan).unwrap();
    let before = site.traces("m1").unwrap();
    let mut checks = Checks::default();
    checks.run(|| breaking_the_lock_stops_its_holder(&site));
    let applied = site.provision(&["apply", "--yes"], 0).unwrap();
    eprintln!("{}", applied.stderr);

    // A second time nothing is done: no file, no process and no certificate is another one.
    let fingerprint = site.fingerprint("m1").unwrap();
    let again = site.provision(&["apply", "--yes"], 0).unwrap();
    assert!(again.stdout.contains("Nothing to do"), "{}", again.stdout);
    assert_eq!(site.fingerprint("m1").unwrap(), fingerprint);

    let packed = bundle.folder().to_string_lossy();
    site.provision(&["bundle", "verify", &packed], 0).unwrap();

    let image = Image::web(&Parts::get().unwrap()).unwrap();
    site.load(&image, runtime, &["m1"]).unwrap();
    let old = site.person("solo", Release::Stable).unwrap();
    let new = site.person("solo", Release::Newer).unwrap();
    for name in ["shop", "blog"] {
        old.kubectl_with(&["apply", "-f", "-"], &web(name, 1))
            .unwrap();
        old.wait_for_rollout(&[&format!("deploy/{name}")]).unwrap();
    }
    let silent = [
        "exec",
        "deploy/blog",
        "--",
        "sh",
        "-c",
        "echo first >/proc/1/fd/1",
    ];
    let mut follow = old.start("follow", &["logs", "-f", "deploy/blog"]).unwrap();
    old.kubectl(&silent).unwrap();
    wait::until_true("the first line", || follow.log().contains("first")).unwrap();
    let silent_since = Instant::now();

    checks.run(|| use_kubectl(&old, 9001));
    checks.run(|| use_kubectl(&new, 9002));
    checks.run(|| give_access_to_others(&site));

    // An Ingress made, changed and deleted.
    let url = "https://shop-apps-solo.k8s.example.org/";
    let page = |wanted: &str| {
        let what = format!("{url} to answer with {wanted}");
        wait::until(&what, || old.get(url).ok().filter(|it| it.contains(wanted)))
            .unwrap_or_else(|error| panic!("{error:#}: {:?}", old.get(url)))
    };
    let host = "shop-apps-solo.k8s.example.org";
    checks.run(|| {
        for service in ["shop", "blog"] {
            old.kubectl_with(&["apply", "-f", "-"], &ingress(host, service))
                .unwrap();
            assert!(page(&format!("{service}-")).ends_with(" 200"));
        }
        old.kubectl(&["delete", "ingress", "web"]).unwrap();
        page(" 404");
    });

    // A pod reaches a Service by its name.
    let by_name = [
        "exec",
        "deploy/shop",
        "--",
        "wget",
        "-q",
        "-O",
        "-",
        "http://blog.default.svc.cluster.local/",
    ];
    checks.run(|| {
        assert!(old.kubectl(&by_name).unwrap().starts_with("blog-"));
    });

    checks.run(|| {
        site.provision(&["verify"], 0).unwrap();
    });

    // Strangers reach no isolated port, the router does.
    let address = site.host("m1").host().v4;
    checks.run(|| {
        for port in [2379, 2380, 8443, 10250, 10256, 10257, 10259, 31380, 31390] {
            let is_shut = knock::is_shut(&site.stranger.namespace, SocketAddr::new(address, port));
            assert!(is_shut, "a stranger reaches {port}");
        }
    });

    std::thread::sleep(silence.saturating_sub(silent_since.elapsed()));
    let last = [
        "exec",
        "deploy/blog",
        "--",
        "sh",
        "-c",
        "echo last >/proc/1/fd/1",
    ];
    old.kubectl(&last).unwrap();
    wait::until_true("a line after the silence", || follow.log().contains("last")).unwrap();
    follow.stop();

    checks.run(|| the_runtime_gets_new_settings(&site, runtime));
    checks.run(|| site.restore_a_claim(&old).unwrap());
    site.provision(&["destroy", "--yes"], 0).unwrap();
    site.is_as_before("m1", &before).unwrap();
}
