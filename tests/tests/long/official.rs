//! From an empty folder to a current cluster by the commands of the manual, with mirrors in place of the makers' servers: their
//! files hold real programs, and doubles of what no package has. Needs root.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::checks::Checks;
use harness::cluster::bundle;
use harness::cluster::images::Image;
use harness::cluster::makers::{Makers, Stock};
use harness::cluster::parts::{Kubernetes, Parts, Release};
use harness::cluster::provisioned::objects::{ingress, web};
use harness::cluster::provisioned::{ClusterPlan, Person, Site, ZONE, shop};
use harness::cluster::wait;
use harness::program;
use harness::tool::Tool;

/// One byte of a program that `plan` has checked.
fn damage_is_named_in_what_was_whole_before(site: &Site) {
    let notes = fs::read_dir(site.home.join("state/gatehouse/checked")).unwrap();
    assert_ne!(notes.count(), 0);
    let kubelet = fs::File::options()
        .write(true)
        .open(site.bundle.join("kubelet"));
    let kubelet = kubelet.unwrap();
    kubelet.write_all_at(b"\x7fELG", 0).unwrap();
    let said = site.provision(&["apply", "--yes"], 1).unwrap().stderr;
    assert!(
        said.contains("the bundle: kubelet has the SHA-256"),
        "{said}"
    );
    assert!(said.contains("Nothing was changed."), "{said}");
    kubelet.write_all_at(b"\x7fELF", 0).unwrap();
}

/// From F5's to ingress-nginx and back, while somebody reads pages.
fn another_ingress_controller_takes_over(site: &Site, person: &Person) {
    let page = shop("acme-7");
    let scheme = || person.get(&format!("{page}cgi-bin/scheme")).unwrap();
    assert_eq!(scheme(), "https 200");
    let choose = |old: &str, new: &str| {
        site.edit_cluster(&format!("ingress: {old}}}"), &format!("ingress: {new}}}"))
            .unwrap();
    };
    let behind = || {
        let service = ["get", "service", "-n", "ingress-nginx", "ingress-nginx"];
        let selector = r"-o=jsonpath={.spec.selector.app\.kubernetes\.io/name}";
        person
            .kubectl(&[&service[..], &[selector]].concat())
            .unwrap()
    };
    choose("true", "f5-first");
    site.apply().unwrap();
    assert_eq!(behind(), "nginx-ingress");

    choose("f5-first", "ingress-nginx-first");
    person
        .meanwhile("another-ingress-controller", &page, || {
            site.apply().unwrap();
        })
        .unwrap();
    assert_eq!(
        (behind().as_str(), scheme().as_str()),
        ("ingress-nginx", "https 200")
    );

    // Without a class it is served by one of them alone.
    let odd = format!("odd-apps-acme-7.{ZONE}");
    let object = ingress(&odd, "shop").replace(r#""web""#, r#""odd""#);
    person.kubectl_with(&["apply", "-f", "-"], &object).unwrap();
    let forget = r#"[{"op": "remove", "path": "/spec/ingressClassName"}]"#;
    let patch = ["patch", "ingress", "odd", "--type=json", "-p", forget];
    person.kubectl(&patch).unwrap();
    choose("ingress-nginx-first", "f5-first");
    let refused = site.provision(&["apply", "--yes"], 1).unwrap().stderr;
    assert!(refused.contains(&format!("{odd}/: ")), "{refused}");
    assert_eq!(behind(), "ingress-nginx");
    person.kubectl(&["delete", "ingress", "odd"]).unwrap();
    choose("f5-first", "f5");
    site.apply().unwrap();
    assert_eq!(
        (behind().as_str(), scheme().as_str()),
        ("nginx-ingress", "https 200")
    );
    let sets = ["get", "daemonsets", "-n", "ingress-nginx", "-o", "name"];
    let sets = person.kubectl(&sets).unwrap();
    assert_eq!(sets.trim(), "daemonset.apps/nginx-ingress");
    site.provision(&["plan"], 0).unwrap();
}

/// Pods get a proxy where their namespace asks for one, and trust the issuer's anchor before and after it is replaced.
fn the_mesh_reaches_whom_it_is_asked_for(site: &Site, person: &Person) {
    let pods = |namespace: &str| {
        let names = r"-o=jsonpath={.items[*].spec.containers[*].name}";
        person
            .kubectl(&["get", "pods", "-n", namespace, names])
            .unwrap()
    };
    assert!(!pods("default").contains("linkerd-proxy"));
    person.kubectl(&["create", "namespace", "meshed"]).unwrap();
    let annotation = [
        "annotate",
        "namespace",
        "meshed",
        "linkerd.io/inject=enabled",
    ];
    person.kubectl(&annotation).unwrap();
    person
        .kubectl_with(&["apply", "-n", "meshed", "-f", "-"], &web("inner", 1))
        .unwrap();
    wait::until_true("the proxy", || pods("meshed").contains("linkerd-proxy")).unwrap();

    let kept = |what: &str, field: &str| {
        let path = format!("-o=go-template={{{{index .data \"{field}\"}}}}");
        site.kubectl("m1", &["get", "-n=linkerd", what, &path])
            .unwrap()
    };
    let folder = tempfile::tempdir().unwrap();
    let anchors_of_issuer = || {
        let issuer = kept("secret/linkerd-identity-issuer", "crt.pem");
        let issuer = STANDARD.decode(issuer.trim()).unwrap();
        fs::write(folder.path().join("issuer.crt"), issuer).unwrap();
        let anchors = kept("configmap/linkerd-identity-trust-roots", "ca-bundle.crt");
        let anchors = anchors.split_inclusive("-----END CERTIFICATE-----\n");
        let anchors = anchors.filter(|it| it.contains("BEGIN"));
        let signs = anchors.map(|anchor| {
            fs::write(folder.path().join("anchor.crt"), anchor).unwrap();
            let verify = Tool::new("openssl").folder(folder.path());
            let verify = verify.args(["verify", "-CAfile", "anchor.crt", "issuer.crt"]);
            verify.run().unwrap().status.success()
        });
        signs.collect::<Vec<bool>>()
    };
    assert_eq!(anchors_of_issuer(), [true]);
    site.provision(&["certs", "rotate-ca", "--yes"], 0).unwrap();
    assert_eq!(anchors_of_issuer(), [true, false]);
    let finish = ["certs", "rotate-ca", "--finish", "--yes"];
    site.provision(&finish, 0).unwrap();
    // The new one comes first.
    assert_eq!(anchors_of_issuer(), [true, false]);
    let status = site.provision(&["status"], 0).unwrap().stdout;
    assert!(status.contains("\nlinkerd          edge-"), "{status}");
}

#[test]
fn official_releases_become_a_current_cluster() {
    let kubernetes = Kubernetes::Current.directory().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    fs::create_dir(at("bin")).unwrap();
    for name in ["provisioner", "provisioner-agent", "nodeguard", "router"] {
        // Nine tenths of a debug build are for debuggers.
        let strip = Tool::new("strip").args(["-o"]);
        strip
            .args([at("bin").join(name), program::binary(name).unwrap()])
            .succeed()
            .unwrap();
    }
    let provisioner = |arguments: &[&str]| {
        let tool = Tool::new(&at("bin/provisioner").to_string_lossy());
        tool.args(arguments)
            .folder(folder.path())
            .environment("SSL_CERT_FILE", &at("ca.pem").to_string_lossy())
            .succeed()
            .unwrap()
    };

    let programs = bundle::programs(&kubernetes).unwrap();
    let mut versions = BTreeMap::new();
    let mut files: BTreeMap<&str, &PathBuf> = BTreeMap::new();
    for (place, file) in &programs {
        let mut parts = place.splitn(3, '/');
        let (component, version) = (parts.next().unwrap(), parts.next().unwrap());
        versions.insert(component, version.to_owned());
        files.insert(parts.next().unwrap(), file);
    }
    let kubernetes = versions["kubernetes"].clone();
    let list = provisioner(&["bundle", "list", &kubernetes, "--json"]);
    let mut list: serde_json::Value = serde_json::from_str(&list).unwrap();
    // What Debian has of it, under its own name.
    let mut with = Vec::new();
    for release in list["releases"].as_array_mut().unwrap() {
        let component = release["component"].as_str().unwrap().to_owned();
        if ["linkerd", "ingress-nginx"].contains(&component.as_str()) {
            with.push(format!(
                "--with={component}={}",
                release["version"].as_str().unwrap()
            ));
        } else if ["traefik", "gateway-api"].contains(&component.as_str()) {
            with.push(format!("--with={component}=none"));
            *release = serde_json::json!({});
        } else if let Some(version) = versions.get(component.as_str())
            && component != "kubernetes"
            && component != "flannel"
        {
            let items = release["items"].as_array_mut().unwrap();
            items.retain(|it| it != "etcdutl");
            let listed = release["version"].as_str().unwrap();
            let text = release.to_string().replace(listed, version);
            *release = serde_json::from_str(&text).unwrap();
            with.push(format!("--with={component}={version}"));
        }
    }

    let parts = Parts::get().unwrap();
    let stock = Stock {
        program: &|item| {
            let file = files.get(item).context(item.to_owned())?;
            Ok(fs::read(file)?)
        },
        image: &|item, file| {
            let image = match item {
                "images/pause.tar" => Image::pause(&parts)?,
                "images/dns.tar" => Image::dns(&parts)?,
                "images/ingress.tar" => Image::ingress(&parts)?.with_newer_nginx(&parts),
                "images/linkerd-controller.tar" => Image::linkerd_controller(&parts)?,
                "images/linkerd-proxy.tar" => Image::linkerd_proxy(&parts)?,
                // It is downloaded, and never run.
                "images/metrics-server.tar" => Image::new("gatehouse.test/empty:1", &[]),
                _ => Image::ingress_f5(&parts)?,
            };
            image.save(file)
        },
    };
    let makers = Makers::start(folder.path(), &list, &stock).unwrap();
    let mirrors = makers.arguments(&makers.files());
    let mut create = vec!["bundle", "create", "--kubernetes", &kubernetes];
    create.extend(["--downloads=downloads", "--output=bundle"]);
    create.extend(mirrors.iter().chain(&with).map(String::as_str));
    provisioner(&create);

    let site = Site::start("official", &["m1"], &at("bundle")).unwrap();
    let plan = ClusterPlan {
        more: "networks: {proxy: nftables}\ncomponents: {linkerd: true, ingress: true}\naddons: {metrics-server: false}\n"
            .to_owned(),
        ..ClusterPlan::new(1, 0)
    };
    site.write_cluster(&plan).unwrap();
    let before = site.traces("m1").unwrap();
    site.provision(&["plan"], 2).unwrap();
    let mut checks = Checks::default();
    checks.run(|| damage_is_named_in_what_was_whole_before(&site));
    site.provision(&["apply", "--yes"], 0).unwrap();
    // The page comes through the router, and so by a NodePort.
    site.load_shop(&["m1"]).unwrap();
    let person = site.person("acme-7", Release::Newer).unwrap();
    let name = format!("shop-apps-acme-7.{ZONE}");
    for object in [web("shop", 1), ingress(&name, "shop")] {
        person.kubectl_with(&["apply", "-f", "-"], &object).unwrap();
    }
    wait::until_true("the shop to open", || {
        person
            .get(&shop("acme-7"))
            .is_ok_and(|it| it.ends_with(" 200"))
    })
    .unwrap();
    let nodes = person.kubectl(&["get", "nodes"]).unwrap();
    assert!(nodes.contains(" Ready "), "{nodes}");
    assert!(nodes.contains(&format!("v{kubernetes}")), "{nodes}");
    let pods = person.kubectl(&["get", "pods", "-A"]).unwrap();
    assert!(
        pods.contains("coredns") && pods.contains("nginx-ingress"),
        "{pods}"
    );
    let scopes = ["systemctl", "list-units", "--no-legend", "cri-containerd-*"];
    assert_ne!(
        site.host("m1").succeed(&scopes).unwrap(),
        "",
        "systemd knows no container"
    );
    site.provision(&["plan"], 0).unwrap();
    another_ingress_controller_takes_over(&site, &person);
    checks.run(|| the_mesh_reaches_whom_it_is_asked_for(&site, &person));
    let rules = site.host("m1").succeed(&["nft", "list", "tables"]).unwrap();
    assert!(rules.contains("kube-proxy"), "{rules}");
    site.provision(&["destroy", "--yes"], 0).unwrap();
    site.is_as_before("m1", &before).unwrap();
}
