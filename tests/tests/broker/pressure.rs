//! Three tenants who press on everything that they share at a broker, with the real pool's leases behind the simulated hosts.

use std::collections::BTreeSet;
use std::fs;
use std::sync::{Arc, Mutex};

use harness::broker::{Action, Broker, Client, Hook, Moment, PASSWORD, Verb, until};
use harness::program;
use serde_json::{Value, json};

pub(crate) const PRESSING: [&str; 3] = ["a", "b", "c"];
/// The tenant who should not notice them.
pub(crate) const QUIET: &str = "quiet";
const CLUSTERS_PER_TENANT: usize = 10;

/// Leases each simulated host from the real pool, which has no `reimage` hook.
const PROVIDER: &str = r#"pool=$1 verb=$5 request=$(cat)
field() { sed -n "s/.*\"$1\": *\"\([^\"]*\)\".*/\1/p"; }
lease=$(echo "$request" | field key).lease
case $verb in
acquire) echo "$request" | "$pool" pool --file pool.yaml acquire >"$lease" || exit $? ;;
release) echo "$request" | sed "s/\"id\":\"[^\"]*\"/\"id\":\"$(field id <"$lease")\"/" | "$pool" pool --file pool.yaml release ;;
esac
echo "$request" | "$2" "$3" "$4" "$verb""#;

/// A broker with an account for each tenant, and a quota of ten hosts.
pub(crate) fn start(settings: Value) -> Broker {
    let account = |name: &str| json!({"name": name, "password_file": "password", "tenant": name});
    let accounts = Vec::from_iter(PRESSING.into_iter().chain([QUIET]).map(account));
    let broker = Broker::start(json!({
        "accounts": accounts,
        "quota": {"clusters": CLUSTERS_PER_TENANT, "hosts": CLUSTERS_PER_TENANT},
        "maintenance": {"check_every": "1s"},
        "backups": {"every": "24h"},
    }));
    let hosts = (1..=45).map(
        |number| json!({"name": format!("h{number}"), "address": format!("192.0.2.{number}")}),
    );
    let pool = json!({"state": "pool", "hosts": Vec::from_iter(hosts)});
    fs::write(broker.directory().join("pool.yaml"), pool.to_string()).unwrap();
    fs::write(broker.directory().join("provider.sh"), PROVIDER).unwrap();
    let config: Value = serde_json::from_slice(&fs::read(broker.file()).unwrap()).unwrap();
    let mut command = vec![
        json!("sh"),
        json!("provider.sh"),
        json!(program::binary("provisioner").unwrap()),
    ];
    command.extend(
        config["provider"]["command"]
            .as_array()
            .unwrap()
            .iter()
            .cloned(),
    );
    broker.configure(json!({"provider": {"command": command}}));
    broker.configure(settings);
    broker.restart();
    broker
}

pub(crate) fn account(broker: &Broker, name: &str) -> Client {
    broker.client().as_account(name, PASSWORD)
}

pub(crate) fn request_backup(client: &Client, id: &str) {
    client
        .update(id, json!({"parameters": {"back_up_volumes": true}}))
        .expect(202);
}

/// Makes each pressing tenant fill its quota with nine clusters, `c0` to `c8`, and a quarantined host. Its failed order `next-job` stays.
/// Returns the names of each tenant's clusters.
pub(crate) fn fill_quotas(broker: &Broker) -> [Vec<String>; 3] {
    PRESSING.map(|tenant| {
        let client = account(broker, tenant);
        let names =
            Vec::from_iter((0..9).map(|number| client.create(&format!("c{number}"), "single")));
        client.create("job", "single");
        client.deprovision("job").expect(202);
        client.wait("job");
        let refused = client
            .provision("next-job", "single", json!({}))
            .expect(202);
        assert_eq!(client.wait("next-job")["state"], "failed", "{refused}");
        names
    })
}

/// Makes the clusters of [`fill_quotas`] hang in every lane until the hook is dropped. Their backups do `backup_action` meanwhile.
pub(crate) fn fill_lanes(
    broker: &Broker,
    clusters: &[Vec<String>; 3],
    backup_action: Action,
) -> Hook {
    let hanging = Arc::new(Mutex::new(BTreeSet::new()));
    let held = Arc::new(Mutex::new(BTreeSet::new()));
    let hook = broker.world.hook({
        let hanging = Arc::clone(&hanging);
        let held = Arc::clone(&held);
        move |step| {
            let is_listed = hanging
                .lock()
                .unwrap()
                .contains(&(step.verb, step.cluster.clone()));
            if !is_listed || step.moment != Moment::Before {
                return Action::Proceed;
            }
            held.lock()
                .unwrap()
                .insert((step.verb, step.cluster.clone()));
            match step.verb {
                Verb::Backup => backup_action,
                _ => Action::Wait,
            }
        }
    });
    let hang = |verb, cluster: &str| hanging.lock().unwrap().insert((verb, cluster.to_owned()));
    let clients = PRESSING.map(|tenant| account(broker, tenant));
    // Each request waits some seconds for its result.
    std::thread::scope(|scope| {
        for (tenant, names) in PRESSING.into_iter().zip(clusters) {
            for (number, name) in names.iter().enumerate() {
                hang(Verb::Grant, name);
                scope.spawn(move || {
                    account(broker, tenant)
                        .bind(&format!("c{number}"), "stuck", json!({}))
                        .expect(202)
                });
            }
        }
    });
    for (client, names) in clients.iter().zip(clusters) {
        for (number, name) in names.iter().enumerate() {
            let id = format!("c{number}");
            match number {
                0..4 => {
                    hang(Verb::Apply, name);
                    client
                        .update(&id, json!({"parameters": {"apps_rate_limit": 5}}))
                        .expect(202);
                }
                4..6 => {
                    hang(Verb::Backup, name);
                    request_backup(client, &id);
                    hang(Verb::Apply, name);
                    "harmless".clone_into(&mut broker.world.state().cluster(name).drift);
                }
                _ => drop(hang(Verb::Check, name)),
            }
        }
    }
    // The default capacities: 8 orders and 4 repairs, 8 bindings, 8 checks, and 2 backups for each tenant.
    for (verb, capacity) in [
        (Verb::Apply, 12),
        (Verb::Grant, 8),
        (Verb::Check, 8),
        (Verb::Backup, 6),
    ] {
        until(&format!("{verb:?} calls to fill their lanes"), || {
            (held
                .lock()
                .unwrap()
                .iter()
                .filter(|call| call.0 == verb)
                .count()
                >= capacity)
                .then_some(())
        });
    }
    hook
}
