//! The provider protocol and the operator's commands, through the real `provisioner pool`.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::PathBuf;
use std::process::Command;
use std::thread;

use harness::folder::Folder;
use harness::hosts::namespace::Namespace;
use harness::process::Process;
use harness::servers::sshd::Sshd;
use harness::tool::{Output, Tool};
use harness::{program, wait};
use serde_json::{Value, json};

/// Logs its variables, then runs until the file `hold` is gone.
const LOGGING: &str = "echo $GATEHOUSE_HOST $GATEHOUSE_ADDRESS $GATEHOUSE_SIZE $GATEHOUSE_CPUS $GATEHOUSE_MEMORY_MIB >>runs
    while [ -e hold ]; do sleep 0.05; done";

struct Pool(Folder);

impl Pool {
    /// Medium hosts named `h1`, `h2` and so on.
    fn new(hosts: u8, mut settings: Value) -> Self {
        let pool = Self(Folder::new("pool").unwrap());
        let host = |it| json!({"name": format!("h{it}"), "address": format!("192.0.2.{it}"), "size": "medium"});
        settings["hosts"] = (1..=hosts).map(host).collect();
        settings["state"] = json!("state");
        fs::write(pool.path("pool.yaml"), settings.to_string()).unwrap();
        pool
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn run(&self, arguments: &[&str], input: &str) -> Output {
        let binary = program::binary("provisioner").unwrap();
        let tool = Tool::new(binary.to_str().unwrap()).folder(self.0.path());
        let tool = tool.args(["pool", "--file", "pool.yaml"]).args(arguments);
        tool.input(input).run().unwrap()
    }

    fn succeed(&self, arguments: &[&str], input: &str) -> String {
        let output = self.run(arguments, input);
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        output.stdout
    }

    fn fail(&self, arguments: &[&str], input: &str, status: i32, message: &str) {
        let output = self.run(arguments, input);
        assert_eq!(output.status.code(), Some(status), "{output:?}");
        assert!(output.stderr.contains(message), "{output:?}");
        assert_eq!(output.stdout, "");
    }

    fn call(&self, verb: &str, node: &str, size: &str) -> Value {
        serde_json::from_str(&self.succeed(&[verb], &request(node, size))).unwrap()
    }

    fn assert_exhausted(&self) {
        self.fail(&["acquire"], &request("z", "small"), 69, "no free host");
    }

    /// The status of `h1`.
    fn status(&self) -> Value {
        let hosts = self.succeed(&["status", "--json"], "");
        serde_json::from_str::<Value>(&hosts).unwrap()[0].take()
    }

    fn runs(&self) -> Vec<String> {
        let runs = fs::read_to_string(self.path("runs")).unwrap_or_default();
        runs.lines().map(str::to_owned).collect()
    }

    /// Kills a call for the node `a` once its hook runs. The hook goes on until the file `hold` is removed.
    fn kill_during_hook(&self, verb: &str, size: &str) {
        let before = self.runs().len();
        fs::write(self.path("hold"), "").unwrap();
        fs::write(self.path("request"), request("a", size)).unwrap();
        let mut command = Command::new("sh");
        command
            .args(["-c", r#"exec "$0" pool "$1" <request"#])
            .arg(program::binary("provisioner").unwrap())
            .arg(verb)
            .current_dir(self.0.path());
        let mut call = Process::start("pool", command, None, self.0.path()).unwrap();
        wait::until_true("the hook to start", || self.runs().len() > before).unwrap();
        call.crash();
    }

    fn end_hook(&self) {
        fs::remove_file(self.path("hold")).unwrap();
        let lock = fs::File::open(self.path("state/hook-h1.lock")).unwrap();
        wait::until_true("the hook to end", || lock.try_lock().is_ok()).unwrap();
    }
}

/// The fields of all four verbs: a provider ignores those that it does not know.
fn request(node: &str, size: &str) -> String {
    let key = format!("k1-{node}");
    json!({"cluster": "k1", "key": key, "tenant": "acme", "role": "worker", "size": size, "id": "h1"}).to_string()
}

fn hook(script: &str) -> Value {
    json!({"command": ["sh", "-c", script]})
}

#[test]
fn every_verb_is_idempotent() {
    let reimage = hook(&format!("{LOGGING}; echo ssh-ed25519 AAAAnew root@h1"));
    let pool = Pool::new(
        2,
        json!({"reimage": reimage, "resize": hook(LOGGING), "ssh": {"key": "id"}}),
    );
    let host = json!({"id": "h1", "address": "192.0.2.1", "ssh": {"key": pool.path("id")}, "sizes": ["small", "medium", "large"]});
    for (verb, size, response) in [
        ("acquire", "small", host),
        ("list", "", json!({"hosts": [{"key": "k1-a", "id": "h1"}]})),
        ("resize", "large", json!({})),
        ("release", "", json!({})),
        ("list", "", json!({"hosts": []})),
    ] {
        for _ in 0..2 {
            assert_eq!(pool.call(verb, "a", size), response, "{verb}");
        }
    }
    assert_eq!(pool.runs(), ["h1 192.0.2.1 large 8 16384"; 2]);
    let reimaged = pool.call("acquire", "b", "large");
    assert_eq!(reimaged["host_key"], "ssh-ed25519 AAAAnew");
    assert_eq!(pool.call("acquire", "c", "large")["id"], "h2");
    assert_eq!(pool.runs()[2..], ["h2 192.0.2.2 large 8 16384"]);
}

#[test]
fn concurrent_acquires_get_distinct_hosts_until_none_is_left() {
    let pool = &Pool::new(20, json!({}));
    let ids: BTreeSet<String> = thread::scope(|scope| {
        let acquire = |it: u8| scope.spawn(move || pool.call("acquire", &it.to_string(), "small"));
        let calls: Vec<_> = (0..20).map(acquire).collect();
        let hosts = calls.into_iter().map(|it| it.join().unwrap());
        hosts.map(|it| it["id"].to_string()).collect()
    });
    assert_eq!(ids.len(), 20);
    pool.assert_exhausted();
}

#[test]
fn without_a_hook_a_host_serves_sizes_up_to_its_own() {
    let pool = Pool::new(1, json!({}));
    pool.fail(&["acquire"], &request("a", "large"), 69, "no free host");
    let host = pool.call("acquire", "a", "small");
    assert_eq!(host["sizes"], json!(["small", "medium"]));
    pool.call("resize", "a", "medium");
    pool.fail(&["resize"], &request("a", "large"), 69, "no `resize` hook");
}

#[test]
fn a_host_that_is_not_reimaged_is_quarantined_with_the_reason() {
    let slow = json!({"command": ["sleep", "600"], "timeout": "1s"});
    for (settings, reason) in [
        (json!({}), "no `reimage` hook"),
        (
            json!({"reimage": hook("echo no PXE >&2; exit 3")}),
            "sh failed (exit status: 3): no PXE",
        ),
        (json!({"reimage": {"command": ["./absent"]}}), "./absent"),
        (json!({"reimage": slow}), "sleep exceeded its timeout"),
    ] {
        let pool = Pool::new(1, settings);
        pool.call("acquire", "a", "small");
        pool.call("release", "a", "");
        pool.assert_exhausted();
        let table = pool.succeed(&["status"], "");
        assert!(table.contains("medium  quarantined  k1"), "{table}");
        assert!(table.contains(reason), "{table}");
    }
}

#[test]
fn the_operator_frees_a_quarantined_host_but_not_a_leased_one() {
    let pool = Pool::new(1, json!({"reimage": hook("cat repaired")}));
    pool.call("acquire", "a", "small");
    for command in ["reimage", "mark-clean"] {
        pool.fail(&[command, "h1"], "", 1, "leased to the cluster k1");
        pool.fail(&[command, "../h1"], "", 1, "has no host");
    }
    pool.call("release", "a", "");
    pool.fail(&["reimage", "h1"], "", 1, "stays quarantined");
    pool.succeed(&["mark-clean", "h1", "--host-key", "ssh-rsa AAAAb"], "");
    assert_eq!(
        pool.call("acquire", "b", "small")["host_key"],
        "ssh-rsa AAAAb"
    );
    pool.call("release", "b", "");
    fs::write(pool.path("repaired"), "").unwrap();
    pool.fail(&["reimage", "h1"], "", 1, "kept an SSH host key");
    pool.succeed(&["mark-clean", "h1"], "");
    assert!(pool.succeed(&["status"], "").contains("blocked"));
    pool.assert_exhausted();
    pool.succeed(&["mark-clean", "h1", "--host-key", "ssh-rsa AAAAd"], "");
    pool.call("acquire", "c", "small");
    pool.call("release", "c", "");
    fs::write(pool.path("repaired"), "ssh-rsa AAAAc\n").unwrap();
    pool.succeed(&["reimage", "h1"], "");
    assert_eq!(pool.status()["state"], "free");
}

#[test]
fn a_late_call_does_not_touch_the_next_lease() {
    let pool = Pool::new(
        1,
        json!({"reimage": hook(LOGGING), "resize": hook(LOGGING)}),
    );
    pool.call("acquire", "a", "small");
    pool.call("release", "a", "");
    pool.call("acquire", "b", "small");
    pool.call("release", "a", "");
    pool.fail(&["resize"], &request("a", "large"), 1, "is not leased");
    assert_eq!(pool.status()["state"], "leased");
    assert_eq!(pool.runs().len(), 1);
}

#[test]
fn an_orphaned_hook_blocks_its_host_and_a_repeated_release_retries_after_it() {
    // As ssh does.
    let closing = format!("exec 3>&- 4>&- 5>&- 6>&- 7>&- 8>&- 9>&-; {LOGGING}");
    let pool = Pool::new(2, json!({"reimage": hook(&closing)}));
    pool.call("acquire", "a", "small");
    pool.kill_during_hook("release", "");
    assert_eq!(pool.status()["state"], "reimaging");
    assert_eq!(pool.call("acquire", "b", "small")["id"], "h2");
    pool.call("release", "a", "");
    for command in ["reimage", "mark-clean"] {
        pool.fail(&[command, "h1"], "", 1, "still running");
    }
    assert_eq!(pool.runs().len(), 1);

    pool.end_hook();
    assert_eq!(pool.status()["reason"], "the reimage hook was interrupted");
    pool.assert_exhausted();
    pool.call("release", "a", "");
    assert_eq!(pool.runs().len(), 2);
    assert_eq!(pool.status()["state"], "free");
}

#[test]
fn a_host_is_not_reimaged_during_an_orphaned_resize() {
    let pool = Pool::new(
        1,
        json!({"reimage": hook(LOGGING), "resize": hook(LOGGING)}),
    );
    pool.call("acquire", "a", "small");
    pool.kill_during_hook("resize", "large");
    pool.fail(&["resize"], &request("a", "large"), 1, "still running");
    pool.call("release", "a", "");
    pool.end_hook();
    let status = pool.status();
    assert_eq!(status["state"], "quarantined");
    assert_eq!((&status["size"], pool.runs().len()), (&Value::Null, 1));
}

#[test]
fn a_daemon_of_a_successful_hook_does_not_block_the_host() {
    let daemon = hook("while [ -e hold ]; do sleep 0.05; done &");
    let pool = Pool::new(1, json!({"reimage": daemon}));
    fs::write(pool.path("hold"), "").unwrap();
    for node in ["a", "b"] {
        pool.call("acquire", node, "small");
        pool.call("release", node, "");
        assert_eq!(pool.status()["state"], "free");
    }
}

#[test]
fn a_renamed_host_stays_leased() {
    let pool = Pool::new(2, json!({}));
    let host = pool.call("acquire", "a", "small");
    let file = fs::read_to_string(pool.path("pool.yaml")).unwrap();
    fs::write(pool.path("pool.yaml"), file.replace("h1", "h9")).unwrap();
    assert_eq!(pool.call("acquire", "a", "small"), host);
    assert_eq!(pool.call("acquire", "b", "small")["id"], "h2");
    pool.assert_exhausted();
    let table = pool.succeed(&["status"], "");
    for text in ["missing from the pool file", "may be h1 (192.0.2.1)"] {
        assert!(table.contains(text), "{table}");
    }
}

#[test]
fn damaged_state_is_never_taken_for_an_empty_pool() {
    let pool = Pool::new(1, json!({}));
    pool.call("acquire", "a", "small");
    let (file, next) = (pool.path("state/leases.json"), request("b", "small"));
    for (content, message) in [
        ("", "is corrupt"),
        (r#"{"format": 1}"#, "is corrupt"),
        (r#"{"format": 4, "leases": {}}"#, "has format 4"),
    ] {
        fs::write(&file, content).unwrap();
        pool.fail(&["acquire"], &next, 1, message);
        assert_eq!(fs::read_to_string(&file).unwrap(), content);
    }
    fs::remove_file(&file).unwrap();
    pool.fail(&["acquire"], &next, 1, "is missing");
}

#[test]
fn an_invalid_request_leases_nothing() {
    let pool = Pool::new(1, json!({}));
    for input in [
        String::new(),
        request("a", "huge"),
        request(&"a".repeat(300), "small"),
        request("a", "small") + &" ".repeat(64 * 1024),
    ] {
        pool.fail(&["acquire"], &input, 1, "invalid request");
    }
    assert_eq!(pool.status()["state"], "free");
}

#[test]
fn what_root_creates_belongs_to_the_brokers_user() {
    let pool = Pool::new(1, json!({}));
    chown(pool.0.path(), Some(1234), Some(1234)).unwrap();
    pool.succeed(&["mark-clean", "h1"], "");
    let files = fs::read_dir(pool.path("state")).unwrap();
    let owners = files.map(|it| it.unwrap().metadata().unwrap().uid());
    assert_eq!(owners.collect::<BTreeSet<_>>(), [1234].into());
}

#[test]
fn an_unused_host_is_freed_and_chosen_last_and_an_unfit_one_is_quarantined() {
    let pool = Pool::new(2, json!({"reimage": hook(LOGGING)}));
    let release = |node: &str, condition: &str| {
        let mut request: Value = serde_json::from_str(&request(node, "small")).unwrap();
        (request["condition"], request["reason"]) = (json!(condition), json!("swap\nis on"));
        pool.succeed(&["release"], &request.to_string());
    };
    assert_eq!(pool.call("acquire", "a", "small")["id"], "h1");
    release("a", "unused");
    assert_eq!(pool.call("acquire", "b", "small")["id"], "h2");
    assert_eq!(pool.call("acquire", "c", "small")["id"], "h1");
    release("c", "unfit");
    release("c", "unused");
    assert_eq!(pool.status()["reason"], "unfit: swap is on");
    pool.assert_exhausted();
    assert!(pool.runs().is_empty());
}

#[test]
fn leases_move_to_etcd_and_two_machines_never_lease_one_host() {
    let site = crate::several::Site::new();
    // More hosts than one transaction holds.
    let first = Pool::new(200, json!({}));
    let leased = first.call("acquire", "a", "small");
    let second = Pool::new(200, site.settings());
    fs::copy(second.path("pool.yaml"), first.path("pool.yaml")).unwrap();
    first.fail(&["status"], "", 1, "pool migrate");
    first.succeed(&["migrate"], "");
    assert_eq!(second.call("acquire", "a", "small"), leased);

    let acquire = |pool: &Pool, node: String| {
        let attempts = (0..50).map(|_| pool.run(&["acquire"], &request(&node, "small")));
        let output = attempts.into_iter().find(|it| it.status.success()).unwrap();
        serde_json::from_str::<Value>(&output.stdout).unwrap()["id"].to_string()
    };
    let hosts = thread::scope(|scope| {
        let threads = [(&first, "x"), (&second, "y")].map(|(pool, prefix)| {
            scope.spawn(move || {
                Vec::from_iter((0..8).map(|it| acquire(pool, format!("{prefix}{it}"))))
            })
        });
        BTreeSet::from_iter(threads.into_iter().flat_map(|it| it.join().unwrap()))
    });
    assert_eq!(hosts.len(), 16);

    // A backup is a file of leases.
    second.succeed(&["backup", "copy"], "");
    let restored = Pool::new(200, json!({}));
    fs::create_dir(restored.path("state")).unwrap();
    fs::copy(second.path("copy"), restored.path("state/leases.json")).unwrap();
    assert_eq!(
        restored.succeed(&["status"], ""),
        first.succeed(&["status"], "")
    );

    // A machine that has used the leases does not take an empty etcd for a new pool.
    let mut other = site.settings();
    other["store"]["etcd"]["prefix"] = json!("/other/");
    let emptied = Pool::new(200, other);
    fs::copy(emptied.path("pool.yaml"), second.path("pool.yaml")).unwrap();
    second.fail(&["acquire"], &request("b", "small"), 1, "missing from etcd");
}

#[test]
fn a_quarantined_host_is_not_leased_and_a_leased_one_not_quarantined() {
    let pool = Pool::new(1, json!({}));
    pool.succeed(&["quarantine", "h1", "--reason", "a bad disk"], "");
    assert_eq!(pool.status()["reason"], "a bad disk");
    pool.assert_exhausted();
    pool.succeed(&["mark-clean", "h1"], "");
    pool.call("acquire", "a", "small");
    pool.fail(&["quarantine", "h1"], "", 1, "is leased");
}

/// A pool with one leased host on loopback, whose `reimage` hook only hands on the user data.
fn with_cloud_init(timeout: &str) -> Pool {
    let mut reimage =
        hook(r#"cp "$GATEHOUSE_USER_DATA" new && mv new user-data && echo "$GATEHOUSE_HOST_KEY""#);
    reimage["timeout"] = json!(timeout);
    let ssh = json!({"key": "id", "user": "tenant", "port": 2222});
    let pool = Pool::new(1, json!({"reimage": reimage, "ssh": ssh}));
    let file = fs::read_to_string(pool.path("pool.yaml")).unwrap();
    fs::write(
        pool.path("pool.yaml"),
        file.replace("192.0.2.1", "127.0.0.1"),
    )
    .unwrap();
    let keygen = Tool::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f", "id"]);
    keygen.folder(pool.0.path()).succeed().unwrap();
    pool.call("acquire", "a", "small");
    pool
}

fn release_in(pool: &Pool, namespace: &Namespace) {
    let binary = program::binary("provisioner").unwrap();
    let tool = Tool::new(binary.to_str().unwrap()).args(["pool", "release"]);
    let tool = tool.folder(pool.0.path()).namespace(Some(namespace));
    tool.input(request("a", "")).succeed().unwrap();
}

#[test]
fn a_host_that_is_reimaged_with_user_data_is_free_once_it_accepts_a_login() {
    let pool = with_cloud_init("5m");
    let namespace = Namespace::new().unwrap();
    thread::scope(|scope| {
        let release = scope.spawn(|| release_in(&pool, &namespace));
        wait::until_true("the hook to run", || pool.path("user-data").exists()).unwrap();
        assert_eq!(pool.status()["state"], "reimaging");
        let user_data = fs::read_to_string(pool.path("user-data")).unwrap();
        let address = "127.0.0.1:2222".parse().unwrap();
        let _sshd =
            Sshd::start_from_user_data(address, &namespace, pool.0.path(), &user_data).unwrap();
        release.join().unwrap();
        let status = pool.status();
        assert_eq!(status["state"], "free", "{status}");
        assert!(user_data.contains(status["host_key"].as_str().unwrap()));
    });
}

#[test]
fn a_host_that_still_runs_its_old_installation_stays_quarantined() {
    let pool = with_cloud_init("5s");
    let namespace = Namespace::new().unwrap();
    let _old = Sshd::start("127.0.0.1:2222".parse().unwrap(), &namespace, pool.0.path()).unwrap();
    fs::copy(pool.path("id.pub"), pool.path("sshd/client.pub")).unwrap();
    release_in(&pool, &namespace);
    let status = pool.status();
    assert_eq!(status["state"], "quarantined");
    let reason = status["reason"].as_str().unwrap();
    assert!(
        reason.contains("no SSH login with its new host key") && !reason.contains("refused"),
        "{reason}"
    );
}
