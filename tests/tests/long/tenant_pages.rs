//! Every command in `docs/tenant`, run as it is written on an ordered cluster. Needs root.
//!
//! Only placeholders are replaced. The images are stand-ins, and `cf` is a double (`tenant_pages.sh`).

mod client;

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant, SystemTime};

use anyhow::Result;
use harness::checks::Checks;
use harness::cluster::bundle::Bundle;
use harness::cluster::images::Image;
use harness::cluster::parts::Parts;
use harness::cluster::provisioned::ZONE;
use harness::cluster::provisioned::platform::{BROKER, Platform, ROOT};
use harness::cluster::wait;
use harness::tool::Tool;
use serde_json::json;

use crate::self_service::{DOMAIN, create_record};

const HOSTS: [&str; 4] = ["h1", "h2", "h3", "h4"];
const IMAGE: &str = "gatehouse.test/web:1";
const POLL: &str = "poll service_instances/shop-1";

/// A tenant's terminal, with the manual beside it.
struct Session {
    platform: Platform,
    /// The pages' code blocks, and the commands in their text.
    snippets: Vec<String>,
    used: BTreeSet<usize>,
    placeholders: Vec<(&'static str, String)>,
}

#[test]
fn every_command_works_as_written() {
    let bundle = Bundle::current().unwrap();
    let mut platform = Platform::boot("pages", &HOSTS, bundle.folder()).unwrap();
    *platform.field("broker.backups.undelete_within") = json!("1h");
    platform.install().unwrap();
    let mut session = Session::new(platform);
    session.order();
    session.publish();
    let mut checks = Checks::default();
    checks.run(|| session.read_logs());
    checks.run(|| session.protect());
    checks.run(|| session.hear_of_a_rejected_ingress());
    checks.run(|| session.allow_host_access());
    checks.run(|| session.keep_a_volume());
    checks.run(|| session.restore_and_delete());

    let is_command = |it: &str| {
        !it.lines()
            .next()
            .unwrap()
            .split(' ')
            .next()
            .unwrap()
            .ends_with(':')
    };
    let snippets = session.snippets.iter().enumerate();
    let unused = snippets.filter(|(index, it)| is_command(it) && !session.used.contains(index));
    assert_eq!(Vec::from_iter(unused), []);
}

/// A span is a command if it has more than a program's and a subcommand's name.
fn snippets(page: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (index, part) in page.split("```").enumerate() {
        if index % 2 == 1 {
            let indentation = &part[part.rfind('\n').unwrap()..];
            let lines = part.replace(indentation, "\n");
            found.push(lines.split_once('\n').unwrap().1.to_owned());
        } else {
            let spans = part.split('`').skip(1).step_by(2);
            let is_command = |it: &&str| {
                ["kubectl ", "curl ", "cf ", "helm "]
                    .iter()
                    .any(|program| it.starts_with(program))
                    && it.split(' ').count() > 2
            };
            found.extend(spans.filter(is_command).map(str::to_owned));
        }
    }
    found
}

impl Session {
    fn new(platform: Platform) -> Self {
        let pages = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/tenant")).unwrap();
        // The scenario `load_balancers` and the module `client` run these pages' commands.
        let pages = pages
            .map(|it| it.unwrap().path())
            .filter(|it| it.extension().is_some_and(|it| it == "md"))
            .filter(|it| !it.ends_with("load-balancers.md") && !it.ends_with("client.md"));
        let pages = pages.map(|it| fs::read_to_string(it).unwrap());
        let snippets = BTreeSet::from_iter(pages.flat_map(|it| snippets(&it)));
        let site = &platform.site;
        site.write(".curlrc", &format!("cacert = {ROOT}\nfail-with-body\n"))
            .unwrap();
        fs::copy(site.home.join("acme.netrc"), site.home.join(".netrc")).unwrap();
        let router = platform.router_address();
        site.write("tenant.hosts", &format!("{router} {BROKER}\n"))
            .unwrap();
        let placeholders = vec![
            ("YOUR-IMAGE", IMAGE.to_owned()),
            ("image=busybox", format!("image={IMAGE}")),
            ("ZONE", ZONE.to_owned()),
        ];
        Self {
            platform,
            snippets: Vec::from_iter(snippets),
            used: BTreeSet::new(),
            placeholders,
        }
    }

    fn order(&mut self) {
        self.run("osb GET catalog");
        self.shell(POLL).unwrap();
        let name = self
            .shell("osb GET service_instances/shop-1 | jq -j .metadata.attributes.cluster")
            .unwrap();
        let router = self.platform.router_address();
        self.shell(&format!(
            "echo {router} api-{name}.{ZONE} {DOMAIN} >>tenant.hosts"
        ))
        .unwrap();
        // The page says to poll a binding that is not ready at once.
        let bind = self.snippet("binding=");
        let nodes = wait::until_ok("a kubeconfig", || self.shell(&bind)).unwrap();
        assert_eq!(nodes.matches(" Ready ").count(), 3, "{nodes}");
        assert!(self.run("cf create-service ").contains("kubeconfig"));

        let image = Image::web(&Parts::get().unwrap()).unwrap();
        let workers = Vec::from_iter(HOSTS.into_iter().filter(|it| {
            self.platform
                .site
                .host(it)
                .succeed(&["test", "-e", "/opt/gatehouse/bin/ctr"])
                .is_ok()
        }));
        for image in [image.clone().named("docker.io/library/postgres:17"), image] {
            self.platform
                .site
                .load(&image, "containerd", &workers)
                .unwrap();
        }
        self.placeholders.push(("-ID.", format!("-{name}.")));
        let login = format!(
            "awk '{{print $NF}}' .netrc | gatehouse login {BROKER} --ca {ROOT} --account acme --password-stdin"
        );
        self.shell(&login).unwrap();
    }

    fn publish(&mut self) {
        let message = self.run_client("gatehouse domain add");
        create_record(&self.platform, &message);
        self.run("openssl rand");
        let deploy = self.snippet("kubectl create deployment shop");
        let (deploy, visit) = deploy.trim_end().rsplit_once('\n').unwrap();
        self.shell(&format!(
            "{deploy}\nkubectl set env deployment/shop PORT=8080"
        ))
        .unwrap();
        self.shell(
            "kubectl rollout status deployment/shop && kubectl rollout status statefulset/db",
        )
        .unwrap();
        let early = self.snippet("curl --connect-to");
        wait::until_ok("the domain", || {
            self.shell(&format!("osb GET service_instances/shop-1 && {early}"))
        })
        .unwrap();
        assert!(self.shell(visit).unwrap().starts_with("shop-"));
    }

    fn read_logs(&mut self) {
        assert!(self.run_client("gatehouse logs shop").contains(DOMAIN));
        assert!(!self.run("kubectl logs --namespace").is_empty());
        self.run_client("--set apps_allow=203");
    }

    fn protect(&mut self) {
        let policy = self.snippet("metadata: {name: default}");
        self.shell(&format!("kubectl apply -f - <<'EOF'\n{policy}EOF"))
            .unwrap();
        let pod = self.shell("kubectl get pods -l app=shop -o json | jq -j '.items | map(select(.metadata.deletionTimestamp | not))[0].metadata.name'").unwrap();
        self.placeholders
            .push(("shop/web shop/db", format!("default/{pod} default/db-0")));
        self.placeholders.push(("NODE", "worker-2".to_owned()));
        let (debug, explain) = (
            self.snippet("kubectl debug"),
            self.snippet("nodeguard explain"),
        );
        let typed = explain.trim_start_matches("$ ").trim_end();
        let terminal = format!(
            "while echo '{typed}; exit'; do sleep 1; done | script -qec '{debug}' /dev/null"
        );
        let verdict = self.shell(&terminal).unwrap();
        assert!(
            verdict.contains("default/db") && verdict.contains("allow"),
            "{verdict}"
        );

        let password = self.snippet("htpasswd -c");
        self.shell(&format!("{{ {password} }} <<<$'word\\nword'"))
            .unwrap();
        let visit = format!("curl -s https://{DOMAIN}/");
        wait::until_true("a password prompt", || self.shell(&visit).is_err()).unwrap();
        wait::until_ok("a login", || {
            self.shell(&format!("{visit} --user USER:word"))
        })
        .unwrap();
        self.shell("kubectl create namespace shop").unwrap();
        self.run("kubectl create rolebinding");
        assert_eq!(
            self.shell("kubectl auth can-i create pods -n shop --as a --as-group oidc:developers")
                .unwrap()
                .trim(),
            "yes"
        );
    }

    /// With the broker's default interval between health checks, five minutes.
    fn hear_of_a_rejected_ingress(&mut self) {
        self.shell(&format!("kubectl create namespace blog && kubectl -n blog create ingress second --rule='{DOMAIN}/*=a:80'")).unwrap();
        let began = Instant::now();
        let notices = || self.shell("osb GET service_instances/shop-1").unwrap();
        wait::until_true("a notice", || {
            notices().contains("Ingress blog/second is rejected")
        })
        .unwrap();
        assert!(
            began.elapsed() < Duration::from_secs(60),
            "{:?}",
            began.elapsed()
        );
        eprintln!("the notice came after {:?}", began.elapsed());
        let describe = self.snippet("kubectl describe ingress");
        assert!(
            self.shell(&format!("{describe} -n blog"))
                .unwrap()
                .contains("Rejected")
        );
    }

    fn allow_host_access(&mut self) {
        let pod = format!(
            "kubectl run exporter -n monitoring --image={IMAGE} --privileged --dry-run=server"
        );
        self.shell("kubectl create namespace monitoring").unwrap();
        wait::until_ok("the namespace's service account", || {
            self.shell("kubectl get serviceaccount default -n monitoring")
        })
        .unwrap();
        assert!(self.shell(&pod).is_err());
        self.run("kubectl label namespace monitoring");
        wait::until_ok("a privileged pod", || self.shell(&pod)).unwrap();
    }

    fn keep_a_volume(&mut self) {
        const VOLUME_OF_CLAIM: &str = "kubectl get pvc data-db-0 -o jsonpath={.spec.volumeName}";
        let volume = self.shell(VOLUME_OF_CLAIM).unwrap();
        self.placeholders
            .push(("pv VOLUME", format!("pv {volume}")));
        let delete_data = self.snippet("persistentVolumeReclaimPolicy");
        self.shell(&format!(
            "{}
            kubectl scale statefulset db --replicas=0
            kubectl delete pvc data-db-0
            kubectl wait pv/{volume} --for=jsonpath={{.status.phase}}=Released --timeout=60s",
            delete_data.replace("Delete", "Retain")
        ))
        .unwrap();
        self.run("claimRef");
        self.shell(
            "kubectl scale statefulset db --replicas=1 && kubectl rollout status statefulset/db",
        )
        .unwrap();
        assert_eq!(self.shell(VOLUME_OF_CLAIM).unwrap(), volume);
        self.shell(&delete_data).unwrap();
    }

    fn restore_and_delete(&mut self) {
        let soon =
            daemon::timestamp::rfc3339_seconds(SystemTime::now() + Duration::from_secs(3600));
        self.placeholders
            .push(("2026-12-24T10:15", soon[..16].to_owned()));
        self.run("restore_points");
        self.shell("kubectl get pvc data-copy && kubectl delete pvc data-copy")
            .unwrap();
        // No worker is down here. The scenario `durability::defaults` gives this consent for one that is.
        let consent = self.snippet("--set accept_data_loss");
        let error = self
            .shell(&consent.replace(" shop", " shop-1"))
            .unwrap_err();
        assert!(error.to_string().contains("has no effect"), "{error}");
        self.run("\"accept_data_loss\"");
        assert_eq!(
            self.shell("kubectl get nodes -o name")
                .unwrap()
                .lines()
                .count(),
            1
        );
        self.run("osb DELETE");
        let operation = self
            .shell("osb GET service_instances/shop-1/last_operation")
            .unwrap();
        assert!(operation.contains("in progress"), "{operation}");
    }

    /// The only snippet with this text, without placeholders.
    fn snippet(&mut self, text: &str) -> String {
        let found = Vec::from_iter(
            self.snippets
                .iter()
                .enumerate()
                .filter(|it| it.1.contains(text)),
        );
        let [(index, snippet)] = found[..] else {
            panic!("{text}: {found:#?}")
        };
        self.used.insert(index);
        self.fill(snippet)
    }

    fn fill(&self, snippet: &str) -> String {
        self.placeholders
            .iter()
            .fold(snippet.to_owned(), |text, (old, new)| {
                text.replace(old, new)
            })
    }

    fn run(&mut self, text: &str) -> String {
        let snippet = self.snippet(text);
        let command = self.command(&snippet);
        self.platform.while_reimaging(|| command.succeed()).unwrap()
    }

    /// The cluster was ordered with the instance ID `shop-1`, which is its name for the client.
    fn run_client(&mut self, text: &str) -> String {
        let snippet = self.snippet(text).replace(" shop", " shop-1");
        self.shell(&snippet).unwrap()
    }

    fn shell(&self, script: &str) -> Result<String> {
        self.command(script).succeed()
    }

    fn command(&self, script: &str) -> Tool {
        let site = &self.platform.site;
        let osb = self
            .snippets
            .iter()
            .find(|it| it.starts_with("osb() {"))
            .unwrap();
        let osb = self.fill(&osb[..osb.find("\n}").unwrap() + 2]);
        let client = harness::program::binary("gatehouse").unwrap();
        let doubles = include_str!("tenant_pages.sh");
        let script = format!("mount --bind tenant.hosts /etc/hosts\n{osb}\n{doubles}\n{script}");
        Tool::new("unshare")
            .args(["--mount", "--propagation=private", "bash", "-ec", &script])
            .environment("HOME", &site.home.to_string_lossy())
            .environment("KUBECONFIG", "shop.kubeconfig")
            .environment(
                "PATH",
                &format!(
                    "{}:{}:/usr/bin",
                    site.bundle.display(),
                    client.parent().unwrap().display()
                ),
            )
            .namespace(Some(&site.stranger.namespace))
            .folder(&site.home)
            .patience(Duration::from_secs(600))
    }
}
