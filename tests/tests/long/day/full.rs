//! Every kind of client uses two tenants' clusters, each on one host.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::wait;
use harness::hosts::line::{Line, Shape};
use serde_json::{Value, json};

use super::shop::Shop;
use super::visitor::Client;
use super::{ACME, Day, MOBILE, OFFICE, Operation, owners, release, sessions, web};

/// What happens after the upgrade of Gatehouse, in this order.
#[rustfmt::skip]
const OPERATIONS: &[(&str, Operation)] = &[
    ("acme deploys", |day| day.shops[ACME].deploy()),
    ("globex deploys", |day| day.shops[GLOBEX].deploy()),
    ("a setting reloads", |day| day.set("router.limits.head_fields", 120, Router::Stays)),
    ("a setting needs a new process", |day| day.set("router.timeouts.client_keepalive", "40s", Router::IsReplaced)),
    ("globex backs up its database", |day| day.back_up("globex")),
    ("acme deploys again", |day| day.shops[ACME].deploy()),
    ("globex switches the gateway on", |day| day.platform.update("globex", &json!({"gateway": true}), &day.office)),
    ("the nodes get a topology label", Day::label_region),
    ("the drain timeout passes", Day::outlast_drain),
];

const ROTATION: &[(&str, Operation)] = &[
    ("every secret is replaced", Day::rotate),
    ("acme uses gatehouse", Day::use_client),
];

/// Who uses which tenant, from where.
const CLIENTS: &[Client] = &[
    Client::new("chromium", ACME, DSL, web::browse),
    Client::new("crowd", ACME, CITY, web::crowd),
    Client::new("post", ACME, OFFICE, web::post).times(8),
    Client::new("mobile-post", GLOBEX, MOBILE, web::post),
    Client::new("http3", ACME, MOBILE, web::http3),
    Client::new("upload", ACME, MOBILE, web::upload),
    Client::new("download", ACME, OVERSEAS, web::download),
    Client::new("mobile-download", GLOBEX, MOBILE, web::download_h2),
    Client::new("events", GLOBEX, OVERSEAS, web::events).times(3),
    Client::new("login", GLOBEX, OFFICE, web::log_in),
    Client::new("grpc-call", ACME, OFFICE, web::grpc_call),
    Client::new("kubectl-watch", ACME, OFFICE, owners::watch),
    Client::new("kubectl-exec", GLOBEX, OFFICE, owners::exec),
];

/// This session ends when the database's pod restarts, as it does when its volume is converted. The upgrade checks its own rows.
const WRITER: &[Client] = &[Client::new("postgres", GLOBEX, OFFICE, owners::write_rows)];

/// These streams end when the ingress pods are replaced, as they are for new client CAs.
const STREAMS: &[Client] = &[
    Client::new("websocket", ACME, MOBILE, web::websocket),
    Client::new("grpc-stream", ACME, OVERSEAS, web::grpc_stream),
];

/// These sessions end when a worker's TCP relay restarts, as it does in a cluster's upgrade of Gatehouse.
const SESSIONS: &[Client] = &[
    Client::new("psql", GLOBEX, OFFICE, sessions::psql),
    Client::new("ssh", ACME, MOBILE, sessions::ssh),
];

const GLOBEX: usize = 1;
const POOL: [&str; 2] = ["host-1", "host-2"];

const DSL: Shape = Shape::new(8_000, Duration::from_millis(30));
/// A DSL line's rate for each visitor in the crowd.
const CITY: Shape = Shape::new(web::CROWD as u64 * DSL.kbit_per_second, DSL.round_trip);
const OVERSEAS: Shape = Shape::new(10_000, Duration::from_millis(200));

#[test]
fn no_visitor_loses_a_request() {
    let mut day = start().unwrap();
    let mut checks = Checks::default();
    let everyone = [CLIENTS, WRITER, STREAMS, SESSIONS].concat();
    day.run(&mut checks, &everyone, &[release::PLATFORM_UPGRADE]);
    day.run(
        &mut checks,
        &[CLIENTS, STREAMS].concat(),
        &[release::FLEET_UPGRADE, release::CLIENT_UPGRADE],
    );
    day.run(&mut checks, &everyone, OPERATIONS);
    day.run(&mut checks, &[CLIENTS, WRITER, SESSIONS].concat(), ROTATION);
    day.platform.run_on_cluster("globex", &["verify"]).unwrap();
}

fn start() -> Result<Day> {
    let bundle = Bundle::with_gateway()?;
    let mut platform = release::describe_platform("day", &["edge-1"], &POOL, &bundle)?;
    // The buffer memory is the default of a 4 GiB host. Test hosts share this machine's kernel, and see all its memory.
    let router = json!({"limits": {"buffer_memory": "512MiB"}, "https": {"http3": true}, "tcp": {"pool": "20000-20999"}});
    platform.set("router", router)?;
    let office = platform.site.fleet.network.host("office")?;
    let line = Line::to(&office, OFFICE)?;
    let shops = Shop::open_all(&platform, &["acme", "globex"], &POOL, &office)?;
    let mut day = Day::start(platform, bundle, office.clone(), shops, GLOBEX)?;
    day.lines.insert("office", (line, office));
    sessions::expose_database(&day.database)?;
    sessions::expose_ssh(&day.shops[ACME])?;
    Ok(day)
}

/// What a changed setting does to the router's process.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Router {
    Stays,
    IsReplaced,
}

impl Day {
    fn set(&mut self, field: &str, value: impl Into<Value>, expected: Router) -> Result<()> {
        const PID: &str = "systemctl show -P MainPID gatehouse-router";
        let before = self.platform.on_edge(PID)?;
        self.platform.set(field, value)?;
        self.setting_changed = Instant::now();
        let found = if self.platform.on_edge(PID)? == before {
            Router::Stays
        } else {
            Router::IsReplaced
        };
        ensure!(
            found == expected,
            "router: {found:?}, expected {expected:?}"
        );
        Ok(())
    }

    /// The last release created these nodes, and knew no topology.
    fn label_region(&mut self) -> Result<()> {
        self.platform.set("catalog.cluster.region", "north")?;
        let labelled = "get nodes -o=name -l=topology.kubernetes.io/region=north";
        for shop in &self.shops {
            wait::until_ok("the region's label", || {
                ensure!(!crate::kubectl(&shop.owner, labelled)?.trim().is_empty());
                Ok(())
            })?;
        }
        Ok(())
    }

    /// The ingress pods that replace those of the last release have no relay.
    fn rotate(&mut self) -> Result<()> {
        self.platform.rotate()?;
        let mounted = "get daemonset/nginx-ingress -n=ingress-nginx -o=jsonpath={..configMap.name}";
        for shop in &self.shops {
            let mounted = crate::kubectl(&shop.owner, mounted)?;
            ensure!(
                mounted.contains("nginx-ingress-mutual-tls"),
                "the ingress of {} mounts {mounted}",
                shop.host_name
            );
        }
        Ok(())
    }

    /// A login through the router, kubectl with a token of its own, and an update.
    fn use_client(&mut self) -> Result<()> {
        // The last release created the cluster, and knew no owners.
        ensure!(
            self.platform.registered(r#""owner":"acme""#)? == ["owners"],
            "the cluster has no owner"
        );
        let user = self.shops[ACME].owner.at_new_home("acme-home")?;
        let account = self.platform.tenant_at("acme", &self.office);
        account.log_in(&user, self.platform.router_address())?;
        let script = "gatehouse use acme; kubectl get nodes; gatehouse update acme --set max_data_loss=2h; \
            gatehouse logs acme --host $(kubectl config view --minify | sed -n 's|.*server: https://||p') | grep -c /api/; \
            gatehouse history acme | grep max_data_loss; gatehouse session end --others; \
            gatehouse api-token create guest --role member; gatehouse api-token revoke guest --yes; \
            gatehouse api-token create day --role viewer | gatehouse login --token-stdin; kubectl get pods; gatehouse logout";
        user.shell(script).succeed().map(drop)
    }

    /// A replaced router must keep its streams for longer than a stopping one, whose `timeouts.drain` is 30 s.
    fn outlast_drain(&mut self) -> Result<()> {
        thread::sleep(Duration::from_secs(35).saturating_sub(self.setting_changed.elapsed()));
        Ok(())
    }
}
