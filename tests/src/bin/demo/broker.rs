//! `demo broker`: two tenants order clusters with `gatehouse`. One grows its cluster, deletes it and restores it, and the other reaches
//! nothing of it.

pub(crate) mod timing;

use std::time::Instant;

use anyhow::{Result, ensure};
use config::ports;
use config::roles::Role;
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::objects::stateful;
use harness::cluster::provisioned::platform::{BROKER, CLUSTERED, Platform, SINGLE};
use harness::cluster::provisioned::{Person, ZONE};
use harness::tool::Tool;
use serde_json::{Value, json};

use crate::isolation::knock;
use crate::report::Report;

const HOSTS: [&str; 4] = ["host-1", "host-2", "host-3", "host-4"];
/// The clusters of acme and of globex.
const SHOP: &str = "shop";
const LAB: &str = "lab";
const OLD_KUBECONFIG: &str = "ci.kubeconfig";
/// A tenant's file on each of its hosts. No reset removes it.
const MARKER: &str = "/root/left-by-acme";

/// An ordered cluster, and its owner.
struct Bound {
    name: String,
    person: Person,
}

struct Demo<'a> {
    platform: &'a mut Platform,
    report: &'a mut Report,
}

/// Runs `acts` on a platform with this `broker.backups` section, and notes the network namespaces that must be empty afterwards.
fn with_platform(
    hosts: &[&str],
    backups: Value,
    inodes: &mut Vec<u64>,
    report: &mut Report,
    acts: impl FnOnce(&mut Platform, &mut Report) -> Result<()>,
) -> Result<()> {
    report.line("building the bundle if it is out of date (about 30 s)");
    let bundle = Bundle::current()?;
    let mut platform = Platform::boot("demo", hosts, bundle.folder())?;
    *platform.field("broker.backups") = backups;
    report.command("provisioner platform apply");
    let result = platform
        .install()
        .and_then(|()| acts(&mut platform, report));
    if result.is_err() && !harness::interrupt::is_interrupted() {
        report.log("end of the broker's log", &platform.broker_log());
    }
    let site = &platform.site;
    let others = [&site.fleet.client, &site.stranger];
    for host in site.hosts.iter().map(|it| it.host()).chain(others) {
        inodes.push(host.namespace.inode()?);
    }
    result
}

/// The whole demo.
pub(crate) fn play(inodes: &mut Vec<u64>, report: &mut Report) -> Result<()> {
    report.heading("Four bare hosts in a pool, and an edge host with a router and a broker");
    with_platform(&HOSTS, json!({}), inodes, report, |platform, report| {
        let mut demo = Demo { platform, report };
        demo.pool()?;
        let shop = demo.first_order()?;
        let lab = demo.second_order()?;
        demo.isolation(&shop, &lab)?;
        demo.grow(&shop)?;
        demo.delete(&shop)?;
        demo.restore(&shop, &lab)?;
        demo.report.moments();
        Ok(())
    })
}

impl Demo<'_> {
    fn log_in(&self, tenant: &'static str) -> Result<Person> {
        self.report
            .command(&format!("gatehouse login {BROKER} --account {tenant}"));
        self.platform.user(tenant)
    }

    fn first_order(&mut self) -> Result<Bound> {
        self.report.heading("acme orders a cluster");
        let (person, began) = (self.log_in("acme")?, Instant::now());
        self.gatehouse(&person, "plans")?;
        self.gatehouse(&person, &format!("create {SHOP} --plan {CLUSTERED}"))?;
        let name = self.platform.introduce(&person, SHOP)?;
        self.nodes(&person, 1)?;
        let seen = "1 master and 1 worker; kubectl works through the router";
        self.report.moment("create", began, seen);
        let prices = ["create", "configmap", "prices", "--from-literal=tea=3"];
        self.kubectl(&person, &prices)?;
        let till = [
            "create",
            "secret",
            "generic",
            "till",
            "--from-literal=pin=1",
        ];
        self.kubectl(&person, &till)?;
        self.report
            .command("kubectl apply -f ledger.json   # a StatefulSet with a claim");
        person.kubectl_with(&["apply", "-f", "-"], &stateful("ledger", "web", "64Mi"))?;
        self.in_ledger(&name, &person, "echo 2 teas >/data/sales")?;
        Ok(Bound { name, person })
    }

    fn second_order(&mut self) -> Result<Bound> {
        self.report.heading("globex orders a cluster");
        let (person, began) = (self.log_in("globex")?, Instant::now());
        self.gatehouse(&person, &format!("create {LAB} --plan {SINGLE}"))?;
        let name = self.platform.introduce(&person, LAB)?;
        self.nodes(&person, 1)?;
        let seen = "1 host; kubectl works through the router";
        self.report.moment("a second tenant's order", began, seen);
        self.pool()?;
        Ok(Bound { name, person })
    }

    fn isolation(&mut self, shop: &Bound, lab: &Bound) -> Result<()> {
        self.report.heading("globex reaches nothing of acme's");
        let began = Instant::now();
        for (command, error) in [
            ("show shop", "no cluster named"),
            ("show shop --account acme", "no account named"),
            ("token shop --account acme", "no account named"),
            ("delete shop --yes --account acme", "no account named"),
        ] {
            self.report.command(&format!("gatehouse {command}"));
            let output = lab.person.shell(&format!("gatehouse {command}")).run()?;
            self.report.result(&output.stderr);
            ensure!(output.stderr.contains(error), "the broker did not refuse");
        }
        self.report
            .holds("the broker hides acme's cluster from globex");

        let router = self.platform.router_address();
        lab.person
            .resolve(&format!("api-{}.{ZONE}", shop.name), router)?;
        let server = format!("--server=https://api-{}.{ZONE}", shop.name);
        self.is_unauthorized(&lab.person, &[&server, "get", "--raw=/api"])?;
        self.report
            .holds("acme's API server rejects globex's token");

        let site = &self.platform.site;
        let workers = shop.person.kubectl(&["get", "nodes", "--output=wide"])?;
        let own = self.platform.leased(&lab.name)?;
        ensure!(own.len() == 1, "globex has the hosts {own:?}");
        let own = site.host(&own[0]).host();
        let router = self.platform.front().host();
        let (mut all, mut reached) = (0, 0);
        for name in self.platform.leased(&shop.name)? {
            let host = site.host(&name).host();
            let role = match workers.contains(&format!(" {} ", host.v4)) {
                true => Role::Worker,
                false => Role::Master,
            };
            let ports: Vec<u16> = ports::of(role).map(|it| it.port).collect();
            let open = knock(own, host, &ports);
            ensure!(open.is_empty(), "globex's node reaches {open:?}");
            // IPv4 and IPv6.
            all += 2 * ports.len();
            reached += knock(router, host, &ports).len();
        }
        ensure!(
            reached > 0,
            "the router reaches no port either, so the probe proves nothing"
        );
        ensure!(
            !knock(own, router, &[443]).is_empty(),
            "globex's node has no network"
        );
        self.report.holds(&format!(
            "globex's node reaches 0 of acme's {all} isolated ports (IPv4 and IPv6); the router reaches {reached}"
        ));
        let seen = format!("4 requests and the token rejected; 0 of {all} ports reachable");
        self.report
            .moment("probe from the other tenant", began, &seen);
        Ok(())
    }

    fn grow(&mut self, shop: &Bound) -> Result<()> {
        self.report.heading("acme adds a worker");
        let began = Instant::now();
        self.gatehouse(&shop.person, &format!("scale {SHOP} --workers 2"))?;
        self.nodes(&shop.person, 2)?;
        self.report.moment("update", began, "2 workers are Ready");
        Ok(())
    }

    fn delete(&mut self, shop: &Bound) -> Result<()> {
        self.report.heading("acme deletes its cluster");
        let began = Instant::now();
        let hosts = self.platform.leased(&shop.name)?;
        let mut keys = Vec::new();
        for host in hosts.iter().map(|it| self.platform.site.host(it)) {
            host.write(MARKER, b"", 0o644)?;
            keys.push(host.host_key().to_owned());
        }
        let registered = self.platform.registered(&shop.name)?;
        ensure!(
            !registered.is_empty(),
            "the route registry never had the cluster"
        );

        self.gatehouse(
            &shop.person,
            &format!("credential create {SHOP} ci --output {OLD_KUBECONFIG}"),
        )?;
        self.gatehouse(&shop.person, &format!("delete {SHOP} --yes"))?;
        self.pool()?;
        let leased = self.platform.leased(&shop.name)?;
        ensure!(leased.is_empty(), "{leased:?} are still leased");
        let registered = self.platform.registered(&shop.name)?;
        ensure!(
            registered.is_empty(),
            "the route registry still has its {registered:?}"
        );
        for (name, key) in hosts.iter().zip(keys) {
            let host = self.platform.site.host(name);
            host.succeed(&["test", "!", "-e", MARKER])?;
            ensure!(host.host_key() != key, "{name} has kept its SSH host key");
        }
        self.report.holds(&format!(
            "{} are reimaged: they have new SSH host keys, and a file that acme left is gone",
            hosts.join(", ")
        ));
        self.report
            .holds("the route registry has nothing of the cluster");
        let seen = format!(
            "final backup taken; {} hosts reimaged and free",
            hosts.len()
        );
        self.report.moment("delete", began, &seen);
        Ok(())
    }

    fn restore(&mut self, shop: &Bound, lab: &Bound) -> Result<()> {
        self.report.heading("acme restores it");
        let (person, began) = (shop.person.clone(), Instant::now());
        self.gatehouse(&person, &format!("undelete {SHOP}"))?;
        let name = self.platform.introduce(&person, SHOP)?;
        ensure!(name == shop.name, "the cluster has another name: {name}");
        self.nodes(&person, 2)?;
        let objects = ["get", "configmap/prices", "secret/till"];
        self.kubectl(&person, &objects)?;
        let data = person.kubectl(&[&objects[..], &["-o=jsonpath={.items[*].data.*}"]].concat())?;
        // The secret's value is in base64.
        ensure!(data == "3 MQ==", "the restored objects hold {data:?}");
        self.report
            .holds("the objects are back with their data, on the reimaged hosts");
        let sales = self.in_ledger(&name, &person, "cat /data/sales")?;
        ensure!(sales == "2 teas", "the restored file holds {sales:?}");
        self.report.holds("the file in the volume is back");

        self.report
            .line("with the kubeconfig from before the delete:");
        self.is_unauthorized(
            &person,
            &["--kubeconfig", OLD_KUBECONFIG, "get", "--raw=/api"],
        )?;
        self.report.holds("the old kubeconfig no longer works");
        lab.person.kubectl(&["get", "nodes"])?;
        self.report.holds("globex's cluster still responds");
        let seen = "objects and volume restored; the old kubeconfig is rejected";
        self.report.moment("undelete", began, seen);
        Ok(())
    }

    fn in_ledger(&self, cluster: &str, person: &Person, script: &str) -> Result<String> {
        // The demo has no image registry.
        let (site, workers) = (
            &self.platform.site,
            person.kubectl(&["get", "nodes", "--output=wide"])?,
        );
        for host in self.platform.leased(cluster)? {
            if workers.contains(&format!(" {} ", site.host(&host).host().v4)) {
                site.load_shop(&[&host])?;
            }
        }
        self.report
            .command(&format!("kubectl exec ledger-0 -- sh -c '{script}'"));
        person
            .in_pod("ledger-0", script)
            .inspect(|it| self.report.result(it))
    }

    fn gatehouse(&mut self, person: &Person, arguments: &str) -> Result<()> {
        self.report.command(&format!("gatehouse {arguments}"));
        let command = person.shell(&format!("gatehouse {arguments} 2>&1"));
        let output = self.platform.while_reimaging(|| command.succeed())?;
        self.report.result(&output);
        Ok(())
    }

    fn nodes(&self, person: &Person, count: usize) -> Result<()> {
        let shown = self.kubectl(person, &["get", "nodes"])?;
        let (all, ready) = (
            shown.lines().skip(1).count(),
            shown.matches(" Ready ").count(),
        );
        ensure!(
            (all, ready) == (count, count),
            "{ready} of {all} nodes are Ready, not {count}"
        );
        Ok(())
    }

    fn is_unauthorized(&self, person: &Person, arguments: &[&str]) -> Result<()> {
        self.report
            .command(Tool::new("kubectl").args(arguments).line());
        let output = person.try_kubectl(arguments, "")?;
        self.report.result(&output.stderr);
        let is_rejected = !output.status.success() && output.stderr.contains("must be logged in");
        ensure!(is_rejected, "the API server did not reject the token");
        Ok(())
    }

    fn kubectl(&self, person: &Person, arguments: &[&str]) -> Result<String> {
        self.report
            .command(Tool::new("kubectl").args(arguments).line());
        let output = person.kubectl(arguments)?;
        self.report.result(&output);
        Ok(output)
    }

    fn pool(&self) -> Result<()> {
        self.report.command("provisioner pool status");
        self.report.result(&self.platform.pool(&["status"])?);
        Ok(())
    }
}
