//! What a tenant can use up at the broker, beyond the quotas and lanes of [`pressure`].

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use harness::broker::{Action, Broker, Moment, Verb};
use harness::cluster::parts;
use harness::hosts::real_host::cgroup::WeightedCgroup;
use harness::tool::Tool;
use harness::wait;
use serde_json::{Value, json};

use super::pressure::{self, account, request_backup};

const UNIT: &str = include_str!("../../../../provisioner/systemd/gatehouse-broker.service");
const RESTIC: &str = "./restic --repo repository --password-file password --no-cache";

/// A request that a tenant repeats as fast as the broker responds.
type Request = Box<dyn Fn() + Send>;

/// A broker in a cgroup like that of its unit.
pub(super) struct EdgeBroker {
    pub broker: Broker,
    _cgroup: WeightedCgroup,
}

impl EdgeBroker {
    pub(super) fn start() -> Self {
        let backups = json!({"every": "24h", "quota": "1MiB", "total_quota": "1MiB"});
        let broker = pressure::start(json!({"backups": backups}));
        let weight = UNIT.lines().find_map(|it| it.strip_prefix("CPUWeight="));
        let pid = broker.process(|process| process.pid());
        let cgroup = WeightedCgroup::enclose(pid, weight.unwrap().parse().unwrap());
        Self {
            broker,
            _cgroup: cgroup.unwrap(),
        }
    }

    /// Reaches the quota of clusters, and the limit of one cluster's bindings.
    pub(super) fn fill_records(&self, tenant: &str) {
        let client = account(&self.broker, tenant);
        let refusal = client.provision("one-more", "single", json!({}));
        assert_describes(&refusal.expect(422), "clusters");
        // The hundredth is the binding that hangs.
        for number in 0..99 {
            client.create_binding("c8", &format!("k{number}"));
        }
    }

    /// Leaves more than the quota on the disk, with a backup that fails.
    pub(super) fn fill_backup_disk(&self, tenant: &str) {
        let backups = self.broker.world.backups();
        let _failing = self.broker.world.hook(move |step| {
            if (step.verb, step.moment) != (Verb::Backup, Moment::During) {
                return Action::Proceed;
            }
            let leftover = backups.join(&step.cluster).join("volume-data");
            fs::write(leftover, vec![0; 2 << 20]).unwrap();
            Action::Fail("rejected")
        });
        let client = account(&self.broker, tenant);
        request_backup(&client, "c8");
        assert_eq!(client.wait("c8")["state"], "failed");
        client.deprovision("next-job").expect(202);
        client.wait("next-job");
        let refusal = client.provision("one-more", "single", json!({}));
        assert_describes(&refusal.expect(422), "backups take");
    }

    /// Twelve reads at once take three turns.
    pub(super) fn queue_log_reads(&self, tenant: &str) {
        let reads = Vec::from_iter((0..12).map(|_| self.log_read(tenant)));
        let began = Instant::now();
        thread::scope(|scope| reads.into_iter().for_each(|read| drop(scope.spawn(read))));
        assert!(began.elapsed() >= Duration::from_millis(400));
    }

    /// Uses up an account's burst of requests and its share of the audit log. Returns the requests that keep them used up.
    pub(super) fn use_up_requests(&self, tenant: &str) -> Vec<Request> {
        let client = account(&self.broker, tenant);
        client.bind("c8", "one-more", json!({})).expect(422);
        let refused_order = move || client.provision("refused", "no-such-plan", json!({}));
        (0..1500).for_each(|_| drop(refused_order()));
        wait::until_true("the requests to be slowed to their rate", || {
            let began = Instant::now();
            (0..100).for_each(|_| drop(refused_order()));
            began.elapsed() >= Duration::from_millis(950)
        })
        .unwrap();
        let mut requests = Vec::from_iter((0..5).map(|_| self.log_read(tenant)));
        requests.push(Box::new(move || drop(refused_order())));
        requests
    }

    /// A backup that keeps both cores busy after [`Self::release_restic`]. restic reads and hashes the data, but stores nothing.
    pub(super) fn run_restic(&self) -> Action {
        let restic = parts::downloaded(&format!("restic-{}/restic", parts::RESTIC)).unwrap();
        std::os::unix::fs::symlink(restic, self.broker.directory().join("restic")).unwrap();
        let in_directory = format!("cd {} &&", self.broker.directory().display());
        let init = Tool::new("sh").args(["-c", &format!("{in_directory} {RESTIC} init")]);
        init.succeed().unwrap();
        let backup = format!(
            "{in_directory} [ -e released ] && head -c 30M /dev/urandom | {RESTIC} backup --quiet --stdin --dry-run --no-lock && touch backed-up"
        );
        Action::Run(backup.leak())
    }

    pub(super) fn release_restic(&self) {
        fs::write(self.broker.directory().join("released"), "").unwrap();
    }

    pub(super) fn assert_restic_works(&self) {
        let marker = self.broker.directory().join("backed-up");
        assert!(marker.exists(), "{}", self.broker.log());
    }

    fn log_read(&self, tenant: &str) -> Request {
        let user = self.broker.log_in(tenant);
        let path = format!("accounts/{tenant}/clusters/c0/logs");
        Box::new(move || {
            let reply = user.call("GET", &path, &Value::Null);
            assert!([200, 429, 503].contains(&reply.status), "{reply:?}");
        })
    }
}

#[track_caller]
fn assert_describes(refusal: &Value, text: &str) {
    let description = refusal["description"].as_str().unwrap_or_default();
    assert!(description.contains(text), "{refusal}");
}
