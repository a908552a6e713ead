//! An unreliable platform, and the faults that are injected at each step of its requests. `long/broker_kills.rs` uses it too.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use harness::broker::{Action, Broker, Client, Moment, Reply, Verb, until};
use serde_json::json;

/// A step of the life cycle: the stage, the call, and the cluster's minor version before it.
pub(crate) type Point = (&'static str, Verb, String, Moment, Option<u16>);

/// Loses responses and repeats requests, as its seed decides.
struct Platform {
    api: Client,
    random: Cell<u64>,
}

impl Platform {
    fn below(&self, limit: u64) -> u64 {
        // Knuth's MMIX generator.
        let next = self.random.get().wrapping_mul(6_364_136_223_846_793_005);
        self.random
            .set(next.wrapping_add(1_442_695_040_888_963_407));
        (self.random.get() >> 33) % limit
    }

    /// Sends a request until a response counts as received, polls for the result, and may repeat it once more.
    fn complete(&self, id: &str, request: impl Fn(&Client) -> Reply) {
        for _ in 0..self.below(3) {
            request(&self.api);
        }
        let mut reply = request(&self.api);
        if reply.status == 202 {
            reply = self.api.wait_for(id, &reply.body);
            assert_ne!(reply.body["state"], "failed", "{id}: {reply:?}");
        }
        assert!([200, 201, 410].contains(&reply.status), "{id}: {reply:?}");
        if self.below(2) == 0 {
            let late = request(&self.api);
            assert!([200, 410].contains(&late.status), "{id}: {late:?}");
        }
    }

    /// Gives up on an order, and deletes whatever it may have created: the specification's orphan mitigation.
    fn abandon_an_order(&self) {
        self.api.provision("orphan", "clustered", json!({}));
        for _ in 0..self.below(20) {
            self.api.fetch("orphan/last_operation");
        }
        self.complete("orphan", |api| api.deprovision("orphan"));
    }
}

/// Runs a cluster's whole life, and kills the broker when it first reaches a point that `kills` selects. Returns those reached.
pub(crate) fn life_cycle(
    seed: u64,
    kills: impl Fn(&Point) -> bool + Send + Sync + 'static,
) -> BTreeSet<Point> {
    let maintenance = json!({"check_every": "100ms", "replace_after": "1ms"});
    let broker = Arc::new(Broker::start(json!({"maintenance": maintenance})));
    let progress = Arc::new(Mutex::new(("", BTreeSet::new())));
    let (victim, shared) = (Arc::clone(&broker), Arc::clone(&progress));
    let hook = broker.world.hook(move |step| {
        let version = victim
            .world
            .state()
            .clusters
            .get(&step.cluster)
            .map(|it| it.version.minor);
        let mut progress = shared.lock().unwrap();
        let point = (
            progress.0,
            step.verb,
            step.node.clone(),
            step.moment,
            version,
        );
        if !progress.1.insert(point.clone()) || !kills(&point) {
            return Action::Proceed;
        }
        victim.restart();
        Action::Fail("step")
    });
    let platform = Platform {
        api: broker.client(),
        random: Cell::new(seed),
    };
    run_stages(&broker, &platform, |name| progress.lock().unwrap().0 = name);
    drop(hook);
    until("the hook's last call", || {
        (Arc::strong_count(&broker) == 1).then_some(())
    });
    std::mem::take(&mut progress.lock().unwrap().1)
}

fn run_stages(broker: &Broker, platform: &Platform, stage: impl Fn(&'static str)) {
    let (api, world) = (&platform.api, &broker.world);
    stage("orphan");
    platform.abandon_an_order();
    world.wait("no host is leaked", |it| it.hosts.is_empty());

    stage("create");
    platform.complete("a", |api| api.provision("a", "clustered", json!({})));
    let name = api.fetch("a").cluster();
    api.start_using("a", &name);
    let is_intact = |nodes| {
        world.wait(
            "the cluster has its objects, and no other host exists",
            |it| {
                it.has_exactly(&name, nodes)
                    && it.hosts.len() == nodes
                    && it.hosts.values().all(|it| !it.is_down)
                    && it.cluster(&name).objects.contains("a")
            },
        );
    };
    is_intact(3);

    stage("bind");
    let binding = "a/service_bindings/x";
    platform.complete(binding, |api| api.bind("a", "x", json!({})));
    let token = api.fetch(binding).expect(200)["credentials"]["token"].clone();
    let valid = || world.state().cluster(&name).credentials.clone();
    assert!(valid().values().map(|it| json!(it.0)).eq([token]));
    stage("unbind");
    platform.complete(binding, |api| api.deprovision(binding));
    assert!(valid().is_empty());

    broker.offer(&["1.32.0", "1.33.0", "1.34.0"]);
    for (title, body, nodes) in [
        ("scale out", json!({"parameters": {"workers": 3}}), 4),
        ("scale in", json!({"parameters": {"workers": 1}}), 2),
        ("resize", json!({"parameters": {"size": "medium"}}), 2),
        (
            "upgrade",
            json!({"maintenance_info": {"version": "1.34.0"}}),
            2,
        ),
    ] {
        stage(title);
        platform.complete("a", |api| api.update("a", body.clone()));
        is_intact(nodes);
    }
    assert_eq!(world.state().host(&name, "worker-2").size, "medium");

    stage("replace");
    world.state().host(&name, "worker-2").is_down = true;
    is_intact(2);

    stage("delete");
    platform.complete("a", |api| api.deprovision("a"));
    assert!(world.state().hosts.is_empty());

    stage("restore");
    platform.complete("b", |api| {
        api.provision("b", "clustered", json!({"restore": "a"}))
    });
    is_intact(2);
    let nodes = world.state().cluster(&name).nodes.clone();
    assert!(nodes.values().all(|it| it.version.minor == 34));
}

/// What [`at_every_step`] injects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Delete,
    /// A failure that is not retried.
    Failure,
}

/// Runs a creation or an update once for each of its steps, with the fault at that step. Returns the number of steps.
pub(crate) fn at_every_step(is_update: bool, fault: Fault, kills: bool) -> usize {
    let broker = Arc::new(Broker::start(json!({"quota": {"clusters": 1, "hosts": 5}})));
    let (api, world) = (broker.client(), &broker.world);
    let clusters = Arc::new(Mutex::new(BTreeSet::new()));
    for target in 0.. {
        let id = format!("i{target}");
        if is_update {
            api.create(&id, "clustered");
        }
        let steps = Arc::new(AtomicUsize::new(0));
        let (victim, counter, own) = (Arc::clone(&broker), Arc::clone(&steps), id.clone());
        // The broker lists a deleted cluster's hosts once more after a while, which is no step of this operation.
        let earlier = clusters.lock().unwrap().clone();
        let seen = Arc::clone(&clusters);
        let hook = world.hook(move |step| {
            seen.lock().unwrap().insert(step.cluster.clone());
            if earlier.contains(&step.cluster) {
                return Action::Proceed;
            }
            if step.verb == Verb::Check || counter.fetch_add(1, Ordering::SeqCst) != target {
                return Action::Proceed;
            }
            if fault == Fault::Delete {
                victim.client().deprovision(&own).expect(202);
            }
            if kills {
                victim.restart();
            }
            match fault {
                Fault::Delete => Action::Proceed,
                Fault::Failure => Action::Fail("no-capacity"),
            }
        });
        let change = json!({"plan_id": "large", "parameters": {"workers": 1, "size": "medium"}});
        match is_update {
            true => api.update(&id, change).expect(202),
            false => api.provision(&id, "clustered", json!({})).expect(202),
        };
        let has_failed = api.wait(&id)["state"] == "failed";
        drop(hook);
        until("the hook's last call", || {
            (Arc::strong_count(&broker) == 1).then_some(())
        });
        if fault == Fault::Failure && is_update {
            let (name, nodes) = (api.fetch(&id).cluster(), if has_failed { 3 } else { 4 });
            world.wait("the old or the new shape", |it| {
                it.has_exactly(&name, nodes)
            });
        } else if has_failed {
            world.wait("the release", |it| it.hosts.is_empty());
        }
        let was_injected = steps.load(Ordering::SeqCst) > target;
        if fault == Fault::Failure || !was_injected {
            api.deprovision(&id).expect(202);
        }
        api.succeeds(&id);
        api.fetch(&id).expect(404);
        world.wait("nothing is leaked", |it| {
            it.hosts.is_empty() && it.clusters.is_empty()
        });
        if !was_injected {
            return target;
        }
    }
    unreachable!("the range has no end")
}
