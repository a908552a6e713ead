//! The provisioner as a library: one process drives two clusters, cancels one, restores the other to a new host, and prints
//! nothing. Needs root.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::{ClusterPlan, Site};
use harness::cluster::wait;
use harness::program;
use nix::unistd::{dup2_stderr, dup2_stdout};
use provisioner::operations::backup::{self, BackupOptions, Destination, KeyPair, Recipients};
use provisioner::operations::credentials::{self, Access, Role};
use provisioner::operations::{
    self, ApplyOptions, Client, Departures, DestroyOptions, Environment, Error, Event, Executable,
    NodeState, RestoreOptions, StateDirectory, StatusOptions, Wanted,
};

struct Operator<'a> {
    site: &'a Site,
    executable: Arc<Executable>,
}

impl Operator<'_> {
    /// A cluster of one host. Its file does not exist.
    fn wanted(&self, name: &'static str, host: &str) -> Wanted {
        let plan = ClusterPlan {
            name,
            ..ClusterPlan::new(1, 0)
        };
        let file = self.site.write_cluster(&plan).unwrap();
        let [first, own] = ["m1", host].map(|it| {
            let address = self.site.host(it).host().v4;
            format!("{{name: {it}, address: {address}}}")
        });
        let text = fs::read_to_string(&file).unwrap().replace(&first, &own);
        fs::remove_file(&file).unwrap();
        Wanted::parse(&text, &file, None).unwrap()
    }

    fn environment(&self, name: &str) -> Environment<'static> {
        let home = &self.site.home;
        let client = Client {
            executable: Arc::clone(&self.executable),
            ssh_config: Some(home.join("ssh_config")),
            is_here: false,
        };
        let state = StateDirectory::new(home.join(name)).with_checksum_cache(home.join("checked"));
        Environment::new(client, format!("holder of {name}"), state)
    }

    /// Runs operations on the operator's machine, and checks that they print nothing and leave no thread or child behind.
    fn run<T: Send>(&self, operations: impl FnOnce() -> T + Send) -> T {
        let (threads, children) = threads_and_children();
        let log = self.site.home.join("output");
        let redirection = Redirection::to(&File::create(&log).unwrap());
        let result = self.site.fleet.client.namespace.run(operations);
        drop(redirection);
        let output = fs::read_to_string(&log).unwrap();
        let is_test_runners = |line: &str| line.ends_with("has been running for over 60 seconds");
        assert!(output.lines().all(is_test_runners), "{output}");
        wait::until("the operations' threads and children to exit", || {
            let now = threads_and_children();
            (now.0 <= threads && now.1 <= children).then_some(())
        })
        .unwrap();
        result
    }
}

fn threads_and_children() -> (usize, usize) {
    let own = format!("PPid:\t{}\n", std::process::id());
    let is_child = |it: &fs::DirEntry| {
        fs::read_to_string(it.path().join("status")).is_ok_and(|it| it.contains(&own))
    };
    let children = fs::read_dir("/proc").unwrap().flatten().filter(is_child);
    (
        fs::read_dir("/proc/self/task").unwrap().count(),
        children.count(),
    )
}

/// Sends standard output and standard error to a file until it is dropped.
struct Redirection([OwnedFd; 2]);

impl Redirection {
    fn to(file: &File) -> Self {
        let saved =
            [io::stdout().as_fd(), io::stderr().as_fd()].map(|it| it.try_clone_to_owned().unwrap());
        dup2_stdout(file).unwrap();
        dup2_stderr(file).unwrap();
        Self(saved)
    }
}

impl Drop for Redirection {
    fn drop(&mut self) {
        dup2_stdout(&self.0[0]).unwrap();
        dup2_stderr(&self.0[1]).unwrap();
    }
}

#[test]
fn one_process_drives_two_clusters_and_prints_nothing() {
    let bundle = Bundle::current().unwrap();
    let site = Site::start("library", &["m1", "m2"], bundle.folder()).unwrap();
    let executable = Executable::read(&program::binary("provisioner-agent").unwrap()).unwrap();
    let operator = Operator {
        site: &site,
        executable: Arc::new(executable),
    };
    let (acme, globex) = (
        operator.wanted("acme-7", "m1"),
        operator.wanted("globex", "m2"),
    );
    let mut checks = Checks::default();
    checks.run(|| the_lock_is_held_during_approval(&operator, &globex));
    cancelling_one_does_not_affect_the_other(&operator, &acme, &globex);
    checks.run(|| a_cluster_is_restored_to_a_new_host(&operator, &acme));
}

fn the_lock_is_held_during_approval(operator: &Operator<'_>, wanted: &Wanted) {
    let second = Mutex::new(None);
    let other = operator.environment("other");
    let environment = Environment {
        approve: Box::new(|_| {
            let result = operations::destroy(&wanted.spec, DestroyOptions::default(), &other);
            *second.lock().unwrap() = result.err();
            Ok(false)
        }),
        ..operator.environment("globex")
    };
    let first = operator.run(|| operations::apply(wanted, &ApplyOptions::default(), &environment));
    assert_eq!(first, Err(Error::Declined));
    let second = second.lock().unwrap().take();
    assert!(
        matches!(&second, Some(Error::Locked(it)) if it.contains("holder of globex")),
        "{second:?}"
    );
}

fn cancelling_one_does_not_affect_the_other(
    operator: &Operator<'_>,
    acme: &Wanted,
    globex: &Wanted,
) {
    let (completing, mut cancelled) =
        (operator.environment("acme"), operator.environment("globex"));
    let cancel = cancelled.cancel.clone();
    cancelled.events = Box::new(move |event| {
        if matches!(event, Event::StepStarted { phase: "etcd", .. }) {
            cancel.cancel();
        }
    });
    let options = ApplyOptions::default();
    let (applied, interrupted) = operator.run(|| {
        thread::scope(|scope| {
            let other = scope.spawn(|| operations::apply(globex, &options, &cancelled));
            (
                operations::apply(acme, &options, &completing),
                other.join().unwrap(),
            )
        })
    });
    assert!(applied.unwrap().rounds > 0);
    assert!(
        matches!(interrupted, Err(Error::Cancelled(_))),
        "{interrupted:?}"
    );
    assert_healthy(operator, acme, "m1");

    let environment = operator.environment("globex");
    let status = operator
        .run(|| operations::status(globex, &StatusOptions::default(), &environment))
        .unwrap();
    assert!(!status.healthy);
    assert_eq!(status.nodes["m2"], NodeState::Unknown);
    let destroyed =
        operator.run(|| operations::destroy(&globex.spec, DestroyOptions::default(), &environment));
    assert_eq!(destroyed.unwrap().reset, ["m2"]);
}

fn a_cluster_is_restored_to_a_new_host(operator: &Operator<'_>, acme: &Wanted) {
    let (site, environment) = (operator.site, operator.environment("acme"));
    let access = Access {
        name: "jane".to_owned(),
        role: Role::View,
        namespace: None,
        expires: Duration::from_secs(3600),
    };
    let credential = operator
        .run(|| credentials::create(&acme.spec, &access, None, &environment))
        .unwrap();
    assert!(credential.kubeconfig.contains(&credential.token));
    operator
        .run(|| operations::rotate_encryption(acme, &environment))
        .unwrap();

    let key = KeyPair::generate();
    site.write("backup.key", &key.identity).unwrap();
    let (file, identity) = (site.home.join("acme.backup"), site.home.join("backup.key"));
    let reset = operator.run(|| {
        let options = BackupOptions {
            spec_text: "",
            recipients: &Recipients::parse(&key.recipient, "the key")?,
            destination: Destination::File(&file),
            pre_change: false,
            volumes: backup::VolumeOptions::default(),
        };
        backup::create(&acme.spec, options, &environment)?;
        operations::reset(&acme.spec, "m1", &environment)
    });
    assert_eq!(reset.unwrap().reset, ["m1"]);

    let moved = operator.wanted("acme-7", "m2");
    let options = RestoreOptions {
        revoked: None,
        volumes: operations::RestoredVolumes::Missing,
        volume_directory: None,
        uses_newest_points: false,
        backup: &file,
        identity: &identity,
        departures: abandon_all(),
        skip_verify: false,
    };
    operator
        .run(|| operations::restore(&moved, &options, &environment))
        .unwrap();
    let nodes = site.kubectl("m2", &["get", "nodes", "-o=name"]).unwrap();
    assert_eq!(nodes.trim(), "node/m2");
    assert_healthy(operator, &moved, "m2");
    let listed = operator
        .run(|| credentials::list(&moved.spec, &environment))
        .unwrap();
    assert_eq!(listed[0].expires, credential.expires);
    let revoked = operator.run(|| credentials::revoke(&moved.spec, "jane", &environment));
    assert_eq!(revoked, Ok(true));
    site.write_cluster(&ClusterPlan::new(2, 0)).unwrap();
    site.remove_hosts(&["m1"]).unwrap();
    site.verify().unwrap();
}

fn abandon_all() -> Departures {
    Departures {
        abandon_all: true,
        ..Departures::default()
    }
}

/// Healthy, and nothing is pending.
fn assert_healthy(operator: &Operator<'_>, wanted: &Wanted, host: &str) {
    let environment = operator.environment("acme");
    let options = StatusOptions {
        plan: Some(abandon_all()),
        router_ca: None,
    };
    let status = wait::until_ok("the cluster to be healthy", || {
        let status = operator.run(|| operations::status(wanted, &options, &environment))?;
        anyhow::ensure!(status.healthy, "{:?}", status.problems());
        Ok(status)
    })
    .unwrap();
    assert_eq!(status.nodes[host], NodeState::Ready);
    assert!(status.certificate_days().unwrap() > 300);
    let pending = status.pending.unwrap();
    assert!(
        pending.plan.is_empty() && !pending.is_blocked,
        "{pending:?}"
    );
}
