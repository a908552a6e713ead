//! Drills on a whole edge under constant load: whatever fails, no GET does while one endpoint of
//! its tenant lives.

mod clocks;
mod hosts;
mod lapses;
mod power;
mod rivals;
mod store;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use harness::clients::crowd::{Clients, Count, Plan};
use harness::edge::fleet::{Fleet, FleetPlan};
use harness::wait;
use serde_json::json;

/// How long after its time to live a lapsed announcement may leave the tables.
const LATE: Duration = Duration::from_secs(1);

/// One router that keeps its own store.
fn alone() -> FleetPlan {
    FleetPlan {
        etcd: 0,
        routers: 1,
        ..FleetPlan::default()
    }
}

/// A fleet under load.
struct Drill {
    fleet: Fleet,
    load: Clients,
}

impl Drill {
    fn begin(plan: &FleetPlan) -> Self {
        Self::begin_with(plan, |load| load)
    }

    /// As [`Drill::begin`], with clients that are not the usual ones.
    fn begin_with(plan: &FleetPlan, clients: impl FnOnce(Plan) -> Plan) -> Self {
        let fleet = Fleet::start("drill", plan).unwrap();
        let load = clients(fleet.load()).start();
        load.wait_for_calm(20).unwrap();
        Self { fleet, load }
    }

    /// Waits until it is over for everybody, and counts. No GET has failed, and no answer came from
    /// another tenant.
    fn end(self) -> Count {
        self.load.wait_for_calm(20).unwrap();
        let count = self.load.finish();
        assert_eq!(count.failed_gets, Vec::<String>::new());
        for tenant in &self.fleet.tenants {
            let host = tenant.plan.host;
            let all: usize = count
                .answers
                .get(host)
                .into_iter()
                .flat_map(|it| it.values())
                .sum();
            assert!(all > 0, "nobody asked for {host}");
            assert_eq!(
                count.answered_by(host, tenant.plan.name),
                all,
                "{host} was answered by another tenant: {count:?}"
            );
        }
        count
    }

    /// Takes the registrar of a worker away in good order: it withdraws.
    fn withdraw(&mut self, tenant: usize, worker: usize) {
        let worker = &mut self.fleet.tenants[tenant].workers[worker];
        worker.registrar.take().unwrap().stop();
    }

    fn announce(&mut self, tenant: usize, worker: usize) {
        let worker = &mut self.fleet.tenants[tenant].workers[worker];
        worker.start_registrar().unwrap();
    }

    fn wait_until_connected(&self, router: usize, wanted: bool) {
        let door = &self.fleet.routers[router];
        let what = format!("{} to say that it is connected: {wanted}", door.host.name);
        wait::until_true(&what, || door.is_connected().is_ok_and(|it| it == wanted)).unwrap();
        // It serves, so it stays ready whatever becomes of the registry, and says how it is.
        if wanted {
            assert_eq!(door.readiness().unwrap(), (200, "ok\n".into()));
        } else {
            let (status, text) = door.readiness().unwrap();
            assert_eq!(status, 200, "{text}");
            let rest = text
                .strip_prefix("ok\nthe route registry has been unreachable for ")
                .unwrap_or_else(|| panic!("{text}"));
            let (seconds, rest) = rest.split_once(' ').unwrap();
            assert!(seconds.parse::<u64>().is_ok(), "{text}");
            assert_eq!(rest, "s: serving the last known routes\n");
        }
    }

    /// What an operator hears when a route is put at a router's registry.
    fn put(&self, router: usize) -> (u16, String) {
        let worker = self.fleet.tenants[0].workers[0].endpoint();
        let answer = self
            .fleet
            .operator(router)
            .call(
                "PUT",
                "/v1/routes/drill-apps-1.k8s.example.org?tenant=acme",
                Some(&json!({"endpoints": [worker]})),
            )
            .unwrap();
        (answer.status, answer.reason().to_owned())
    }

    /// Checks for this long that no router loses or gains an endpoint.
    fn hold(&self, duration: Duration) {
        let expected = self.tables();
        let end = Instant::now() + duration;
        while Instant::now() < end {
            assert_eq!(self.tables(), expected, "the tables changed");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn tables(&self) -> Vec<BTreeSet<SocketAddr>> {
        let rules = self.fleet.tenants.iter().map(|it| it.plan.rule);
        rules
            .flat_map(|rule| {
                self.fleet
                    .routers
                    .iter()
                    .map(move |it| it.endpoints(rule).unwrap())
            })
            .collect()
    }

    /// Waits until a worker that is no longer announced has left every router.
    fn wait_for_departure(&self, tenant: usize, worker: usize) {
        let without = self.fleet.tenants[tenant].without(worker);
        self.fleet.wait_for_endpoints(tenant, &without).unwrap();
    }

    /// Checks that a withdrawal and a new announcement reach every router.
    fn withdraw_and_announce(&mut self) {
        self.withdraw(0, 1);
        self.wait_for_departure(0, 1);
        self.announce(0, 1);
        self.fleet.wait_for_everybody().unwrap();
    }

    /// As [`Drill::end`], for a drill in which no request of any kind may fail.
    fn end_unnoticed(self) {
        let count = self.end();
        assert_eq!(count.failed_posts, Vec::<String>::new());
        assert_eq!(count.broken, Vec::<String>::new());
    }
}
