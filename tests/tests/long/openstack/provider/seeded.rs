//! The life of a host and its data disk, 200 times, with the provider killed at random points and the API failing at random.
//!
//! A seed fixes the plan and the sequence of faults, but not the services' timing. `GATEHOUSE_SEED=N` runs only that one.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use fastrand::Rng;
use harness::hosts::namespace::Namespace;
use harness::servers::openstack::{Api, Fault, Message, OpenStack, Provider, Sdk};
use harness::wait;
use serde_json::{Value, json};

use super::{Foreign, assert_serves, id, request, resize_request, server};

const RUNS: u64 = 200;
/// Runs at a time. Each waits for much of its time.
const LANES: usize = 6;
/// How often a call may fail before it must succeed.
const ATTEMPTS: usize = 4;

static KILLS: AtomicUsize = AtomicUsize::new(0);
static FAULTS: AtomicUsize = AtomicUsize::new(0);
static REQUESTS: AtomicUsize = AtomicUsize::new(0);
static RETRIES: AtomicUsize = AtomicUsize::new(0);

#[test]
fn no_seeded_run_leaks_an_object_or_touches_a_foreign_one() {
    let cloud = OpenStack::start(&Namespace::new().unwrap()).unwrap();
    let (seeds, lanes) = match std::env::var("GATEHOUSE_SEED").map(|it| it.parse().unwrap()) {
        Ok(seed) => (seed..seed + 1, 1),
        Err(_) => (harness::seeds::shifted(0..RUNS), LANES),
    };
    let (next, has_failed) = (AtomicU64::new(seeds.start), AtomicBool::new(false));
    let lane = |number: usize| {
        let key = format!("k{number}-worker-1");
        let foreign = Foreign::create(&cloud, &key);
        loop {
            let seed = next.fetch_add(1, SeqCst);
            if !seeds.contains(&seed) || has_failed.load(SeqCst) {
                return foreign;
            }
            let run = Run {
                cloud: &cloud,
                foreign: &foreign,
                seed,
                rng: Rng::with_seed(seed),
                providers: Vec::new(),
                has_failed: &has_failed,
            };
            run.live();
        }
    };
    let foreign = thread::scope(|scope| {
        let lanes = Vec::from_iter((0..lanes).map(|it| scope.spawn(move || lane(it))));
        Vec::from_iter(lanes.into_iter().map(|it| it.join().unwrap()))
    });

    // Whatever its name, nothing else is left in the cloud.
    let all = |api, path, collection| cloud.admin.list(api, path, collection).unwrap();
    let servers = all(Api::Nova, "/servers?all_tenants=1", "servers");
    let ports = all(Api::Neutron, "/ports?fields=id", "ports");
    let volumes = all(Api::Cinder, "/volumes?all_tenants=1", "volumes");
    let groups = all(
        Api::Nova,
        "/os-server-groups?all_projects=1",
        "server_groups",
    );
    for object in [servers, ports, volumes, groups].concat() {
        let mut known = foreign.iter().flat_map(|it| &it.before);
        assert!(known.any(|it| id(it) == id(&object)), "{object} is leaked");
    }
    let [kills, faults, requests, retries] =
        [&KILLS, &FAULTS, &REQUESTS, &RETRIES].map(|it| it.load(SeqCst));
    eprintln!(
        "{} runs: {kills} kills, {faults} faults in {requests} requests, {retries} failed calls",
        seeds.count()
    );
}

struct Run<'a> {
    cloud: &'a OpenStack,
    foreign: &'a Foreign,
    seed: u64,
    rng: Rng,
    /// One for each call. Their proxies may still hold requests.
    providers: Vec<Provider>,
    has_failed: &'a AtomicBool,
}

impl Run<'_> {
    fn live(mut self) {
        let key = &self.foreign.key;
        for _ in 0..self.rng.usize(1..=2) {
            let order = self.order();
            self.kill("acquire", &order, 32);
        }
        // Otherwise the order is cancelled, and the broker knows of no host.
        if self.rng.u8(..4) > 0 {
            let host = self.acquire();
            if self.rng.u8(..6) == 0 {
                let resize = resize_request(key, &host, "medium");
                self.kill("resize", &resize, 14);
                self.succeed("resize", &resize);
                let flavor = &server(self.cloud, id(&host))["flavor"];
                assert_eq!(flavor["original_name"], "m.medium");
            }
            self.drain();
            assert_serves(self.cloud, key, &host);
            self.use_disk(&host);
        }
        if self.rng.u8(..3) == 0 {
            self.kill("release", &request(key, &[]), 13);
        }
        // The broker sweeps once every killed call must have ended, and releases only what is listed.
        self.drain();
        let listing = self.succeed("list", &request(key, &[]));
        for host in listing["hosts"].as_array().unwrap() {
            let listed = host["key"].as_str().unwrap();
            assert!([key, &self.successor_key()].contains(&&listed.to_owned()));
            self.succeed("release", &resize_request(listed, host, "small"));
        }
        if listing["disks"] != json!([]) {
            let mut request = request(key, &[]);
            request["disk"] = json!(self.disk_key());
            if self.seed.is_multiple_of(2) {
                request["disk_id"] = listing["disks"][0]["id"].clone();
            }
            if self.rng.bool() {
                self.kill("release-disk", &request, 7);
            }
            self.succeed("release-disk", &request);
            assert_eq!(
                self.cloud.volumes(&self.disk_key()).unwrap(),
                [Value::Null; 0]
            );
        }
        self.drain();
        assert_eq!(self.foreign.others(self.cloud), [Value::Null; 0], "leaked");
        for provider in &self.providers {
            self.foreign.assert_never_named(provider);
        }
        eprintln!("seed {} has passed", self.seed);
    }

    fn disk_key(&self) -> String {
        self.foreign.key.replace("-1", "-7")
    }

    fn successor_key(&self) -> String {
        self.foreign.key.replace("-1", "-2")
    }

    /// Attaches a data disk, and may enlarge it and move it to a successor.
    fn use_disk(&mut self, host: &Value) {
        let (key, successor_key) = (self.foreign.key.clone(), self.successor_key());
        let mut first = resize_request(&key, host, "small");
        (first["disk"], first["bytes"]) = (json!(self.disk_key()), json!(1_u64 << 30));
        first["disk_id"] = self.attach(&first)["id"].take();
        if self.rng.bool() {
            first["bytes"] = json!(2_u64 << 30);
            self.attach(&first);
        }
        if self.rng.bool() {
            let mut order = request(&successor_key, &[host["zone"].as_str().unwrap()]);
            order["disk"] = first["disk"].clone();
            let successor = self.succeed("acquire", &order);
            assert_eq!(successor["zone"], host["zone"]);
            let mut second = first.clone();
            (second["key"], second["id"]) = (json!(successor_key), successor["id"].clone());
            let early = self.provider(None, Arc::default()).run("attach", &second);
            assert!(!early.unwrap().status.success(), "a disk is attached twice");
            self.kill("destroy", &first, 6);
            self.succeed("destroy", &first);
            self.attach(&second);
        }
    }

    /// Kills a first call, and checks that the second leaves the disk with this server alone.
    fn attach(&mut self, request: &Value) -> Value {
        self.kill("attach", request, 12);
        let disk = self.succeed("attach", request);
        let path = format!("/volumes/{}", id(&disk));
        let volume = self.cloud.member.get(Api::Cinder, &path).unwrap()["volume"].take();
        let attachments = volume["attachments"].as_array().unwrap();
        assert_eq!(
            Vec::from_iter(attachments.iter().map(|it| &it["server_id"])),
            [&request["id"]]
        );
        assert_eq!(
            volume["size"].as_u64().map(|it| it << 30),
            request["bytes"].as_u64()
        );
        assert!(request["disk_id"].is_null() || request["disk_id"] == disk["id"]);
        disk
    }

    fn order(&mut self) -> Value {
        let mut zones = ["a", "b", "c"];
        self.rng.shuffle(&mut zones);
        let mut order = request(&self.foreign.key, &zones);
        if self.seed.is_multiple_of(3) {
            (order["role"], order["masters"]) = (json!("master"), json!(3));
        }
        order
    }

    /// Sometimes beside the call of a killed broker, which must get the same host.
    fn acquire(&mut self) -> Value {
        let (order, earlier) = (self.order(), self.order());
        let orphan = (self.rng.u8(..4) == 0).then(|| {
            let provider = self.provider(None, Arc::default());
            provider.start("acquire", &earlier).unwrap()
        });
        let host = self.succeed("acquire", &order);
        let output = orphan.map(|it| it.finish().unwrap());
        if let Some(output) = output.filter(|it| it.status.success()) {
            assert_eq!(serde_json::from_str::<Value>(&output.stdout).unwrap(), host);
        }
        host
    }

    fn succeed(&mut self, verb: &str, request: &Value) -> Value {
        let mut failures = String::new();
        for _ in 0..ATTEMPTS {
            let output = self.provider(None, Arc::default()).run(verb, request);
            let output = output.unwrap();
            if output.status.success() {
                return serde_json::from_str(&output.stdout).unwrap();
            }
            // The broker would not retry after status 69.
            assert_eq!(output.status.code(), Some(1), "{output:?}");
            eprintln!("seed {}: {verb} has failed: {}", self.seed, output.stderr);
            RETRIES.fetch_add(1, SeqCst);
            failures += &output.stderr;
        }
        panic!("{verb} keeps failing:\n{failures}");
    }

    /// Kills a call at one of its first requests, of which it makes about this many.
    fn kill(&mut self, verb: &str, request: &Value, requests: usize) {
        let (fatal, is_due) = (self.rng.usize(2..requests), Arc::default());
        let provider = self.provider(Some(fatal), Arc::clone(&is_due));
        let mut call = provider.start(verb, request).unwrap();
        let ended = wait::until("the fatal request", Duration::from_mins(10), || {
            (is_due.load(SeqCst) || call.has_ended()).then_some(())
        });
        ended.unwrap();
        KILLS.fetch_add(usize::from(!call.has_ended()), SeqCst);
        call.kill();
        call.finish().unwrap();
    }

    fn provider(&mut self, fatal: Option<usize>, is_due: Arc<AtomicBool>) -> &Provider {
        let state = Mutex::new((self.rng.fork(), 0));
        let provider = self.cloud.provider(move |request| {
            let (rng, count) = &mut *state.lock().unwrap();
            *count += 1;
            REQUESTS.fetch_add(1, SeqCst);
            if fatal.is_some_and(|it| *count > it) {
                is_due.store(true, SeqCst);
                let late = Fault::Late(Duration::from_millis(rng.u64(..4000)));
                return [Fault::LoseRequest, Fault::LoseResponse, late][rng.usize(..3)];
            }
            random_fault(rng, request)
        });
        let mut provider = provider.unwrap();
        // That one takes twice as long to import.
        if self.seed.is_multiple_of(4) {
            provider.sdk = Sdk::Debian12;
        }
        if self.seed % 8 >= 4 {
            provider.settings["flavors"] = json!({"small": "diskless"});
        }
        self.providers.push(provider);
        self.providers.last().unwrap()
    }

    fn drain(&self) {
        for provider in &self.providers {
            provider.proxy.drain().unwrap();
        }
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.has_failed.store(true, SeqCst);
            eprintln!("GATEHOUSE_SEED={} has failed. Its changes:", self.seed);
            for (call, provider) in self.providers.iter().enumerate() {
                let lines = provider.proxy.requests().into_iter();
                for line in lines.filter(|it| !it.starts_with("GET ") && !it.contains("/auth/")) {
                    eprintln!("  call {call}: {line:.120}");
                }
            }
        }
    }
}

/// One change in four fails, and one other request in twenty.
fn random_fault(rng: &mut Rng, request: &Message) -> Fault {
    let is_change = !request.line.starts_with("GET ") && !request.creates("tokens");
    if rng.u8(..if is_change { 4 } else { 20 }) > 0 {
        return Fault::None;
    }
    FAULTS.fetch_add(1, SeqCst);
    let faults = [
        Fault::Refuse(429),
        Fault::Refuse(503),
        Fault::ExpireToken,
        Fault::LoseRequest,
        Fault::LoseResponse,
        Fault::TimeOut,
        Fault::CutResponse,
        Fault::Late(Duration::from_millis(rng.u64(..4000))),
    ];
    faults[rng.usize(..faults.len())]
}
