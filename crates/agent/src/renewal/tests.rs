//! A master and a worker in two directories, connected by TLS on loopback.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::thread;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use certificates::issue::{self, Signer};
use tempfile::TempDir;

use super::schedule::{Urgency, now};
use super::settings::{Consumer, SETTINGS, Settings, Worker};
use super::{local, master, worker};
use crate::component::{Authority, Certificate, Shared};
use crate::host::tree::Nature;
use crate::host::{Tree, certificate_facts};
use crate::layout;

const ADMIN: &str = "/pki/admin";
const KUBELET: &str = "/pki/kubelet";

struct Hosts {
    directory: TempDir,
    master: Tree,
    worker: Tree,
    signer: Signer,
    listener: TcpListener,
    /// The worker in the master's settings.
    listed: Worker,
}

fn certificate(stem: &str, user: &str, group: &str) -> Certificate {
    Certificate {
        stem: stem.to_owned(),
        authority: Authority::Cluster,
        common_name: user.to_owned(),
        organization: Some(group.to_owned()),
        names: vec!["127.0.0.1".to_owned()],
        server: true,
        client: true,
        is_long_lived: false,
        owner: None,
    }
}

fn kubelet() -> Certificate {
    certificate(KUBELET, "system:node:w1", "system:nodes")
}

fn days_ago(days: u64) -> SystemTime {
    SystemTime::now() - Duration::from_hours(24 * days)
}

fn write(tree: &Tree, path: &str, text: &str) {
    let (mode, owner) = (0o600, None);
    tree.write(path, text.as_bytes(), Nature { mode, owner })
        .unwrap();
}

fn read(tree: &Tree, path: &str) -> String {
    fs::read_to_string(tree.at(path).unwrap()).unwrap()
}

impl Hosts {
    /// The worker's certificate has this age.
    fn new(days: u64) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let [master, worker] = ["master", "worker"].map(|name| {
            fs::create_dir(directory.path().join(name)).unwrap();
            Tree::new(directory.path().join(name))
        });
        let ca = issue::authority("acme", "cluster", days_ago(500).into()).unwrap();
        for tree in [&master, &worker] {
            let path = layout::shared(Shared::AuthorityCertificate(Authority::Cluster));
            write(tree, path, &ca.certificate);
        }
        let path = layout::shared(Shared::AuthorityKey(Authority::Cluster));
        write(&master, path, &ca.key);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let hosts = Self {
            signer: Signer::read(&ca.certificate, &ca.key, days_ago(0).into()).unwrap(),
            listed: Worker {
                name: "w1".to_owned(),
                server: listener.local_addr().unwrap(),
                certificates: vec![kubelet()],
            },
            directory,
            master,
            worker,
            listener,
        };
        let admin = certificate(ADMIN, "admin", "system:masters");
        hosts.issue(&hosts.master, &admin, 0);
        hosts.issue(&hosts.worker, &kubelet(), days);
        hosts.configure(vec![kubelet()]);
        hosts
    }

    fn issue(&self, tree: &Tree, wanted: &Certificate, days: u64) {
        let pair = self.signer.issue(&wanted.subject(), days_ago(days).into());
        let pair = pair.unwrap();
        write(tree, &format!("{}.crt", wanted.stem), &pair.certificate);
        write(tree, &format!("{}.key", wanted.stem), &pair.key);
    }

    /// The component's reload fails while the file `broken` exists, and otherwise creates `reloaded`.
    fn configure(&self, certificates: Vec<Certificate>) {
        let script = "cd $0 && test ! -e broken && touch reloaded";
        let command = ["sh", "-c", script, self.directory.path().to_str().unwrap()];
        let settings = Settings {
            listen: None,
            identity: KUBELET.to_owned(),
            consumers: vec![Consumer {
                name: "kubelet".to_owned(),
                certificates,
                commands: vec![command.map(str::to_owned).into()],
                unit: None,
                ready: None,
            }],
            cluster: None,
        };
        let text = serde_json::to_string(&settings).unwrap();
        write(&self.worker, SETTINGS, &text);
    }

    fn call<T>(&self, call: fn(&Tree, &str, &Worker) -> Result<T>) -> Result<T> {
        thread::scope(|scope| {
            scope.spawn(|| worker::respond(&self.worker, self.listener.accept()?.0));
            call(&self.master, ADMIN, &self.listed)
        })
    }

    fn urgency(&self) -> Urgency {
        self.call(master::check).unwrap()
    }

    fn error(&self) -> String {
        format!("{:#}", self.call(master::renew_worker).unwrap_err())
    }

    /// The user and group of a certificate on the worker, if it matches its key and was issued today.
    fn renewed(&self, stem: &str) -> Option<(String, Option<String>)> {
        let mut facts = certificate_facts(&self.worker, &[stem.to_owned()]).unwrap();
        let fact = facts.remove(stem)?;
        (fact.signed_by.is_some() && fact.not_after > now() + 364 * 86_400)
            .then_some((fact.common_name, fact.organization))
    }
}

#[test]
fn a_worker_gets_a_new_key_and_certificate_even_after_the_expiry() {
    assert_eq!(Hosts::new(270).urgency(), Urgency::NotDue);
    for (days, urgency) in [(280, Urgency::Due), (400, Urgency::Urgent)] {
        let hosts = Hosts::new(days);
        let key = format!("{KUBELET}.key");
        let old = read(&hosts.worker, &key);
        assert_eq!(hosts.urgency(), urgency);
        hosts.call(master::renew_worker).unwrap();
        assert!(hosts.renewed(KUBELET).is_some());
        assert_ne!(read(&hosts.worker, &key), old);
        let metadata = fs::metadata(hosts.worker.at(&key).unwrap()).unwrap();
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
        assert!(hosts.directory.path().join("reloaded").exists());
        assert_eq!(hosts.urgency(), Urgency::NotDue);
    }
}

#[test]
fn a_worker_gets_only_what_the_master_lists_for_it() {
    let hosts = Hosts::new(280);
    let admin = certificate(ADMIN, "admin", "system:masters");
    hosts.issue(&hosts.worker, &certificate(ADMIN, "any", "any"), 280);
    hosts.configure(vec![certificate(KUBELET, "admin", "system:masters"), admin]);
    assert_eq!(hosts.error(), "the master has not issued /pki/admin.crt");
    assert_eq!(hosts.renewed(ADMIN), None);
    let own = kubelet();
    assert_eq!(
        hosts.renewed(KUBELET),
        Some((own.common_name, own.organization))
    );
}

#[test]
fn a_server_with_another_name_address_or_ca_gets_nothing() {
    let mut hosts = Hosts::new(280);
    let removed = certificate(KUBELET, "system:node:w0", "system:nodes");
    hosts.issue(&hosts.worker, &removed, 280);
    assert!(hosts.error().contains("does not have the certificate of"));
    let elsewhere = Certificate {
        names: vec!["127.0.0.2".to_owned()],
        ..kubelet()
    };
    hosts.issue(&hosts.worker, &elsewhere, 280);
    assert!(hosts.error().contains("not valid for name"));
    hosts.signer = Hosts::new(0).signer;
    hosts.issue(&hosts.worker, &kubelet(), 280);
    assert!(hosts.error().contains("invalid peer certificate"));
    assert_eq!(hosts.renewed(KUBELET), None);
}

#[test]
fn another_worker_cannot_start_a_renewal() {
    let hosts = Hosts::new(280);
    let other = certificate(ADMIN, "system:node:w2", "system:nodes");
    hosts.issue(&hosts.master, &other, 0);
    hosts.error();
    assert_eq!(hosts.renewed(KUBELET), None);
}

#[test]
fn nothing_changes_while_the_provisioner_holds_the_lock() {
    let hosts = Hosts::new(280);
    let _lock = local::lock(&hosts.worker).unwrap();
    assert!(hosts.error().contains("holds the lock"));
    assert_eq!(hosts.renewed(KUBELET), None);
}

#[test]
fn an_interrupted_renewal_is_completed() {
    let hosts = Hosts::new(280);
    let (path, broken) = (
        format!("{KUBELET}.crt"),
        hosts.directory.path().join("broken"),
    );
    let old = read(&hosts.worker, &path);
    fs::write(&broken, "").unwrap();
    hosts.error();
    // This is the state after a power cut between the key and the certificate.
    write(&hosts.worker, &path, &old);
    let settings = Settings::read(&hosts.worker).unwrap();
    local::repair(&hosts.worker, &settings.consumers).unwrap();
    assert!(hosts.renewed(KUBELET).is_some());

    fs::remove_file(broken).unwrap();
    assert_eq!(hosts.urgency(), Urgency::Urgent);
    hosts.call(master::renew_worker).unwrap();
    assert!(hosts.directory.path().join("reloaded").exists());
    assert_eq!(hosts.urgency(), Urgency::NotDue);
}
