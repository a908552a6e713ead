//! What each call does to the world, and the invariants that a broker must keep. It is as strict as the provisioner.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use config::cluster::ClusterSpec;
use serde_json::{Value, json};

use super::state::{Cluster, Host, Lane, Node, State, Verb};
use super::world::{Call, Moment, failure};

/// Where the provider says that its machines are.
const LOCATION: &str = "the simulation";

/// The only address at which a router is.
const ROUTER: &str = "192.0.2.200";

type Outcome<T = Value> = Result<T, Value>;

pub(super) fn run(call: &Call<'_>) -> Outcome {
    let (cluster, pid) = (call.cluster.to_owned(), call.request["pid"].as_u64());
    // Backups run beside all else, but not while a cluster or its volumes are restored, or it is destroyed. A restore of the control
    // plane alone leaves the workers running.
    let lanes: &[Lane] = match call.verb {
        Verb::Check => &[Lane::Changes],
        Verb::Apply | Verb::Maintain => &[Lane::Changes, Lane::HostLocks],
        Verb::RestoreVolumes => &[Lane::Backups, Lane::HostLocks],
        Verb::Backup => &[Lane::Backups],
        Verb::Restore if call.request["target"]["valid_bindings"].is_array() => &[Lane::Changes],
        Verb::Restore | Verb::Destroy => &[Lane::Changes, Lane::Backups],
        _ => &[],
    };
    let mut state = call.world.state();
    *state.calls.entry((call.verb, cluster.clone())).or_default() += 1;
    for lane in lanes {
        if let Some(pid) = pid
            && let Some(other) = state.busy.insert((cluster.clone(), *lane), pid)
            && Path::new(&format!("/proc/{other}")).exists()
        {
            call.violation(&mut state, "another call is working on the cluster");
        }
    }
    drop(state);
    let outcome = call.perform();
    let busy = &mut call.world.state().busy;
    busy.retain(|(name, lane), other| {
        *name != cluster || !lanes.contains(lane) || Some(*other) != pid
    });
    outcome
}

impl Call<'_> {
    fn perform(&self) -> Outcome {
        let node = self.text("key").get(self.cluster.len() + 1..);
        let node = node.unwrap_or_default();
        self.step(Moment::Before, node)?;
        let response = match self.verb {
            Verb::Acquire => self.acquire(),
            Verb::List => Ok(self.list()),
            Verb::Start => self.start(),
            Verb::Resize => self.resize(),
            Verb::Release => self.release(node),
            Verb::Apply => self.apply(None),
            Verb::Maintain => self.installed().map(|_| {
                self.world.state().need_reboot.remove(self.cluster);
                Value::Null
            }),
            Verb::Check => self.check(),
            Verb::Backup => self.backup(),
            Verb::Restore => self.restore(),
            Verb::RestoreVolumes => self.installed().map(|_| json!([])),
            Verb::Destroy => self.destroy(),
            Verb::Purge => Ok(Value::Null),
            Verb::Grant | Verb::Revoke => self.credentials(),
        }?;
        self.step(Moment::After, node)?;
        Ok(response)
    }

    fn text(&self, field: &str) -> &str {
        self.request[field].as_str().unwrap_or_default()
    }

    fn key(&self, node: &str) -> String {
        format!("{}-{node}", self.cluster)
    }

    fn violation(&self, state: &mut State, what: &str) -> Value {
        let text = format!("{:?} of {}: {what}", self.verb, self.cluster);
        state.violations.push(text);
        failure("invalid", what)
    }

    fn acquire(&self) -> Outcome {
        let (state, key) = (&mut *self.world.state(), self.text("key"));
        if state.released.contains(key) {
            return Err(self.violation(state, "the key was released before"));
        }
        let held = state.hosts.len();
        if !state.hosts.contains_key(key) && state.capacity.is_some_and(|it| held >= it) {
            return Err(failure("no-capacity", "no host is free"));
        }
        let number = (held + state.released.len()) as u32;
        let host = state.hosts.entry(key.to_owned()).or_insert_with(|| Host {
            // The range for benchmarks (RFC 2544). Nothing connects to it.
            address: Ipv4Addr::from_bits(Ipv4Addr::new(198, 18, 0, 1).to_bits() + number),
            size: self.text("size").to_owned(),
            zone: self.request["zones"][0].as_str().map(str::to_owned),
            is_down: false,
            claims: Vec::new(),
        });
        let mut response = json!({"id": host.address, "address": host.address, "zone": host.zone});
        if state.creates_machines {
            response["cloud_init"] = json!(true);
            response["location"] = json!(LOCATION);
            response["host_key"] = json!("ssh-ed25519 AAAAkey");
        }
        Ok(response)
    }

    fn list(&self) -> Value {
        let state = self.world.state();
        let keys = state.hosts_of(self.cluster).into_iter();
        let keys = keys.map(|it| self.key(it));
        let hosts = keys.map(|key| json!({"id": state.hosts[&key].address, "key": key}));
        json!({"hosts": hosts.collect::<Vec<_>>(), "zones": state.zones, "stopped": state.stopped})
    }

    fn start(&self) -> Outcome {
        let state = &mut *self.world.state();
        let keys = self.request["keys"].as_array().into_iter().flatten();
        for key in keys.filter_map(Value::as_str) {
            match state.hosts.get_mut(key) {
                Some(host) if state.stopped.remove(key) => host.is_down = false,
                _ => return Err(self.violation(state, "the host is not stopped")),
            }
        }
        Ok(Value::Null)
    }

    fn resize(&self) -> Outcome {
        let state = &mut *self.world.state();
        let Some(host) = state.hosts.get_mut(self.text("key")) else {
            return Err(self.violation(state, "the host is not acquired"));
        };
        self.text("size").clone_into(&mut host.size);
        Ok(Value::Null)
    }

    fn release(&self, node: &str) -> Outcome {
        let (state, key) = (&mut *self.world.state(), self.key(node));
        let cluster = state.clusters.get(self.cluster);
        if cluster.is_some_and(|it| it.nodes.contains_key(node)) {
            return Err(self.violation(state, &format!("{node} is still a node")));
        }
        if state.creates_machines && self.text("location") != LOCATION {
            return Err(self.violation(state, "the request lacks the host's location"));
        }
        if state.hosts.remove(&key).is_some() {
            state.released.insert(key);
        }
        Ok(Value::Null)
    }

    /// Parses `file` or `previous`, whose hosts must all be the cluster's.
    fn spec(&self, field: &str) -> Outcome<ClusterSpec> {
        let text = self.request["target"][field].as_str().unwrap_or_default();
        let parsed = ClusterSpec::parse(text, Path::new("plans.yaml"));
        let state = &mut *self.world.state();
        let spec = parsed.map_err(|it| self.violation(state, &it.report()))?;
        for (_, host) in spec.hosts() {
            let held = state.hosts.get(&self.key(&host.name));
            if held.is_none_or(|it| it.address != host.address) {
                return Err(self.violation(state, &format!("{} is not its host", host.name)));
            }
        }
        Ok(spec)
    }

    fn contact(&self, node: &str) -> Outcome<()> {
        match self.world.state().hosts.get(&self.key(node)) {
            Some(host) if !host.is_down => Ok(()),
            _ => Err(failure("unreachable", &format!("{node} is unreachable"))),
        }
    }

    fn installed(&self) -> Outcome<Cluster> {
        let cluster = self.world.state().clusters.get(self.cluster).cloned();
        cluster.ok_or_else(|| failure("step", "the hosts have no cluster"))
    }

    /// The nodes to remove. Each must be abandoned, or be in the previous file and reachable.
    fn leaving(&self, spec: &ClusterSpec, cluster: &Cluster) -> Outcome<Vec<String>> {
        let target = &self.request["target"];
        let has = |spec: &ClusterSpec, node: &str| spec.hosts().any(|it| it.1.name == node);
        let previous = target["previous"].as_str().map(|_| self.spec("previous"));
        let previous = previous.transpose()?;
        let mut leaving: Vec<String> = cluster.nodes.keys().cloned().collect();
        leaving.retain(|it| !has(spec, it));
        for node in &leaving {
            let mut abandoned = target["abandon"].as_array().into_iter().flatten();
            if abandoned.any(|it| it == node) {
                self.world.state().abandoned.insert(node.clone());
                continue;
            }
            if !previous.as_ref().is_some_and(|it| has(it, node)) {
                let what = format!("{node} is neither in the previous file nor abandoned");
                return Err(self.violation(&mut self.world.state(), &what));
            }
            self.contact(node)?;
        }
        Ok(leaving)
    }

    /// `restored` replaces what is on the hosts.
    fn apply(&self, restored: Option<Cluster>) -> Outcome {
        let spec = self.spec("file")?;
        let mut cluster = restored.or(self.installed().ok()).unwrap_or(Cluster {
            version: spec.version,
            nodes: [].into(),
            objects: [].into(),
            credentials: [].into(),
            problems: Vec::new(),
            router: String::new(),
            drift: "none".to_owned(),
        });
        let workers = spec.workers.iter().map(|it| &it.name);
        let skipped = Vec::from_iter(
            workers.filter(|it| cluster.nodes.contains_key(*it) && self.contact(it).is_err()),
        );
        let reached = || spec.hosts().filter(|it| !skipped.contains(&&it.1.name));
        reached().try_for_each(|it| self.contact(&it.1.name))?;
        let outcome = match skipped.is_empty() {
            true => Ok(Value::Null),
            false => Err(
                json!({"kind": "incomplete", "message": "workers are skipped", "nodes": skipped}),
            ),
        };
        let router = spec.routers[0].addresses[0].to_string();
        let oldest = cluster.nodes.values().map(|it| it.version.minor).min();
        if spec.version < cluster.version || oldest.is_some_and(|it| spec.version.minor > it + 1) {
            let what = format!("{} cannot follow {:?}", spec.version, cluster.nodes);
            return Err(self.violation(&mut self.world.state(), &what));
        }
        let node = |host: &config::cluster::Host| Node {
            version: spec.version,
            size: host.size.to_string(),
        };
        let wanted = reached().map(|it| (it.1.name.clone(), Some(node(it.1))));
        let mut changes: Vec<_> = wanted.collect();
        changes.retain(|(name, node)| cluster.nodes.get(name) != node.as_ref());
        let leaving = self.leaving(&spec, &cluster)?;
        changes.extend(leaving.into_iter().map(|it| (it, None)));
        if changes.is_empty() && cluster.drift == "none" && cluster.router == router {
            return outcome;
        }
        let evicts = changes.iter().any(|it| cluster.nodes.contains_key(&it.0));
        if self.context("approve", json!(evicts || cluster.drift == "destructive"))? != true {
            return Err(failure("declined", "the plan was declined"));
        }
        for (name, node) in changes {
            self.context("progress", json!(name))?;
            self.step(Moment::During, &name)?;
            if node.is_none() {
                self.confirm_removal(&name)?;
            }
            let size = self.world.state().host(self.cluster, &name).size.clone();
            if node.as_ref().is_some_and(|it| it.size != size)
                && let error @ Value::Object(_) = self.context("resize", json!(name))?
            {
                return Err(error);
            }
            let mut state = self.world.state();
            let entry = state.clusters.entry(self.cluster.to_owned());
            let changed = entry.or_insert(cluster);
            changed.version = spec.version;
            match node {
                Some(node) => changed.nodes.insert(name, node),
                None => changed.nodes.remove(&name),
            };
            cluster = changed.clone();
        }
        "none".clone_into(&mut self.world.state().cluster(self.cluster).drift);
        self.world.state().cluster(self.cluster).router = router;
        outcome
    }

    fn confirm_removal(&self, node: &str) -> Outcome<()> {
        let host = self.world.state().host(self.cluster, node).clone();
        let refusal = self.context(
            "confirm",
            json!([node, {"is_up": !host.is_down, "claims": host.claims, "rollbacks": {}}]),
        )?;
        let state = &mut *self.world.state();
        match refusal {
            Value::Null if host.claims.is_empty() || state.allows_data_loss => Ok(()),
            Value::Null => Err(self.violation(state, &format!("{node} has volumes"))),
            refusal => Err(refusal),
        }
    }

    fn check(&self) -> Outcome {
        let (spec, mut cluster) = (self.spec("file")?, self.installed()?);
        let state = self.world.state();
        let hosts = state.hosts_of(self.cluster).into_iter();
        let hosts = Vec::from_iter(hosts.map(|it| (it, &state.hosts[&self.key(it)])));
        let down = hosts
            .iter()
            .filter(|it| it.1.is_down || !cluster.nodes.contains_key(it.0))
            .map(|it| it.0);
        let (masters, workers): (Vec<&str>, Vec<&str>) =
            down.partition(|it| it.starts_with("master"));
        let members = cluster.nodes.keys().filter(|it| it.starts_with("master"));
        let has_api = members
            .map(|it| if masters.contains(&&**it) { -1 } else { 1 })
            .sum::<i32>()
            > 0;
        let listed = masters
            .iter()
            .chain(&workers)
            .filter(|node| spec.hosts().any(|it| it.1.name == **node));
        cluster
            .problems
            .extend(listed.map(|it| format!("{it} is down")));
        cluster.problems.extend(
            (!cluster.router.starts_with(ROUTER)).then(|| "the router is cut off".to_owned()),
        );
        let system = json!({"name": "Debian", "kernel": "6.12", "needs_reboot": true});
        let outdated = hosts
            .iter()
            .filter(|_| state.need_reboot.contains(self.cluster));
        Ok(json!({
            "systems": BTreeMap::from_iter(outdated.map(|it| (it.0, &system))),
            "problems": cluster.problems,
            "certificate_days": 300,
            "workers_down": has_api.then_some(workers),
            "masters_down": masters,
            "unreachable": Vec::from_iter(hosts.iter().filter(|it| it.1.is_down).map(|it| it.0)),
            "claims": has_api.then(|| BTreeMap::from_iter(hosts.iter().map(|it| (it.0, &it.1.claims)))),
            "drift": cluster.drift,
        }))
    }

    fn backup(&self) -> Outcome {
        let spec = self.spec("file")?;
        if self.request["file"].is_null() {
            // A restore point needs no master, and the simulated volumes have no backups.
            return Ok(Value::Null);
        }
        self.contact(&spec.masters[0].name)?;
        let write = |text: &str| {
            fs::write(self.text("file"), text).map_err(|it| failure("step", &it.to_string()))
        };
        write("incomplete")?;
        self.step(Moment::During, "")?;
        write(&json!(self.installed()?).to_string()).map(|()| Value::Null)
    }

    fn restore(&self) -> Outcome {
        let version = self.spec("file")?.version;
        let saved = read_backup(self.text("file").as_ref()).filter(|it| it.version <= version);
        let Some(mut saved) = saved else {
            return Err(self.violation(&mut self.world.state(), "the backup is unusable"));
        };
        saved.nodes.clear();
        let valid = self.request["target"]["valid_bindings"].as_array();
        let is_valid = |name: &String| valid.is_some_and(|all| all.contains(&json!(name)));
        saved.credentials.retain(|name, _| is_valid(name));
        if valid.is_some() {
            self.world.state().clusters.remove(self.cluster);
        }
        self.apply(Some(saved))
    }

    fn destroy(&self) -> Outcome {
        self.spec("file")?;
        let backups = self.world.backups_of(self.cluster);
        let mut saved = backups.iter().filter_map(|it| read_backup(it));
        let state = &mut *self.world.state();
        let objects = state.clusters.remove(self.cluster).map(|it| it.objects);
        if state.allows_data_loss {
            return Ok(Value::Null);
        }
        if state.in_use.contains_key(self.cluster) {
            self.violation(state, "no delete was requested");
        }
        if objects.is_some_and(|it| !it.is_empty() && !saved.any(|saved| saved.objects == it)) {
            self.violation(state, "no backup has its objects");
        }
        Ok(Value::Null)
    }

    fn credentials(&self) -> Outcome {
        self.contact(&self.spec("file")?.masters[0].name)?;
        self.installed()?;
        let (mut state, name) = (self.world.state(), self.text("name"));
        let token = format!("secret-token-{}", state.count(Verb::Grant, ""))
            + &"x".repeat(state.token_padding);
        let credentials = &mut state.cluster(self.cluster).credentials;
        if self.verb == Verb::Revoke {
            credentials.remove(name);
            return Ok(Value::Null);
        }
        let access = &self.request["access"];
        credentials.insert(name.to_owned(), (token.clone(), access.clone()));
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let lifetime = access["lifetime_seconds"].as_u64().unwrap_or_default();
        Ok(json!({
            "kubeconfig": format!("token: {token}"),
            "server": format!("https://{}.k8s.example.org", self.cluster),
            "token": token,
            "expires": (now.unwrap_or_default().as_secs() + lifetime) * 1000,
        }))
    }
}

fn read_backup(file: &Path) -> Option<Cluster> {
    serde_json::from_slice(&fs::read(file).ok()?).ok()
}
