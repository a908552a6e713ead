//! What a cluster's secrets rest on is replaced: the key that encrypts them, the authorities, and all certificates after they
//! have ended.

use harness::checks::Checks;
use harness::cluster::provisioned::Site;
use harness::cluster::wait;

use super::SharedCluster;

/// What etcd holds of the secret `kept`, as text.
const RAW: &str = "/opt/gatehouse/bin/etcdctl --endpoints=https://127.0.0.1:2379 --cacert=/etc/etcd/pki/ca.crt \
    --cert=/etc/etcd/pki/root.crt --key=/etc/etcd/pki/root.key get --print-value-only /registry/secrets/default/kept | tr -cd '[:print:]'";

/// Signs every certificate on a host again, as if it had been issued 400 days ago. Keys stay, and so does what they are for.
const END: &str = r#"
    cd /var/tmp/authorities
    printf '%s\n' '[ca]' database=index new_certs_dir=. rand_serial=yes unique_subject=no copy_extensions=copyall default_md=sha256 \
        policy=names '[names]' organizationName=optional commonName=supplied >config
    : >index
    ago() { date --utc --date="$1 days ago" +%y%m%d%H%M%SZ; }
    for key in $(find /etc/kubernetes /etc/etcd /etc/flannel -name '*.key' ! -name '*ca.key' ! -name 'service-accounts.key'); do
        crt=${key%.key}.crt
        for ca in /var/tmp/authorities/*.crt; do
            openssl verify -CAfile "$ca" "$crt" >/dev/null 2>&1 || continue
            openssl x509 -x509toreq -in "$crt" -signkey "$key" -copy_extensions copyall -out /var/tmp/request
            openssl ca -batch -notext -config config -name ca -cert "$ca" -keyfile "${ca%.crt}.key" -in /var/tmp/request \
                -startdate "$(ago 400)" -enddate "$(ago 35)" -out /var/tmp/ended.crt
            cat /var/tmp/ended.crt >"$crt"
            break
        done
    done
    cd /
    rm -r /var/tmp/authorities /var/tmp/request /var/tmp/ended.crt
    systemctl restart --no-block $(systemctl list-units --plain --no-legend 'kube*' 'etcd*' 'flanneld*' 'gatehouse-masters*' | cut -d ' ' -f 1)
"#;

fn end_all_certificates(site: &Site) {
    let authorities = [
        ("cluster", "/etc/kubernetes/pki/ca"),
        ("etcd", "/etc/etcd/pki/ca"),
        ("front-proxy", "/etc/kubernetes/pki/front-proxy-ca"),
    ];
    for host in &site.hosts {
        for (name, stem) in authorities {
            for ending in ["crt", "key"] {
                let text = site
                    .host("m1")
                    .succeed(&["cat", &format!("{stem}.{ending}")]);
                let place = format!("/var/tmp/authorities/{name}.{ending}");
                host.write(&place, text.unwrap().as_bytes(), 0o600).unwrap();
            }
        }
    }
    for host in &site.hosts {
        host.succeed(&["sh", "-ec", END]).unwrap();
    }
}

/// What else 400 days do: the registry's tokens and flannel's leases have expired.
fn end_tokens_and_leases(site: &Site) {
    const LEASES: &str = "/opt/gatehouse/bin/etcdctl --endpoints=https://127.0.0.1:2379 --cacert=/etc/etcd/pki/ca.crt \
        --cert=/etc/etcd/pki/root.crt --key=/etc/etcd/pki/root.key del --prefix /coreos.com/network/subnets/";
    let registry = site.fleet.operator(0);
    let tokens = registry.succeed("GET", "/v1/tokens", None).unwrap();
    for token in tokens["tokens"].as_array().unwrap() {
        let path = format!("/v1/tokens/{}?withdraw=true", token["id"].as_str().unwrap());
        registry.succeed("DELETE", &path, None).unwrap();
    }
    for host in &site.hosts {
        host.succeed(&["systemctl", "stop", "flanneld"]).unwrap();
    }
    site.host("m1").succeed(&["sh", "-ec", LEASES]).unwrap();
}

pub(crate) fn replace(cluster: &mut SharedCluster) {
    let SharedCluster { site, person } = &*cluster;
    let kept = [
        "create",
        "secret",
        "generic",
        "kept",
        "--from-literal=word=password",
    ];
    person.kubectl(&kept).unwrap();
    let read = || person.kubectl(&["get", "secret", "kept", "-o", "jsonpath={.data.word}"]);

    // Routers take up a single master again some seconds after it was down.
    let is_read = || {
        wait::until_true("the secret to be read", || {
            read().is_ok_and(|it| it == "cGFzc3dvcmQ=")
        })
        .unwrap();
    };

    let mut checks = Checks::default();
    checks.run(|| {
        let raw = || site.host("m1").succeed(&["sh", "-c", RAW]).unwrap();
        assert!(
            raw().starts_with("k8s:enc:secretbox:v1:key-1:"),
            "{}",
            raw()
        );
        site.provision(&["certs", "rotate-encryption", "--yes"], 0)
            .unwrap();
        assert!(
            raw().starts_with("k8s:enc:secretbox:v1:key-2:"),
            "{}",
            raw()
        );
        is_read();
        let known = site
            .host("m1")
            .succeed(&["cat", "/etc/kubernetes/pki/encryption.yaml"]);
        assert!(
            !known.unwrap().contains("key-1"),
            "the old key is forgotten"
        );
    });

    checks.run(|| {
        let authority = || {
            site.host("m1")
                .succeed(&["cat", "/etc/kubernetes/pki/ca.crt"])
                .unwrap()
        };
        let old = authority();
        site.provision(&["certs", "rotate-ca", "--finish", "--yes"], 1)
            .unwrap();
        site.provision(&["certs", "rotate-ca", "--yes"], 0).unwrap();
        assert!(
            authority().starts_with(&old),
            "the old one signs until the end"
        );
        site.provision(&["certs", "rotate-ca", "--finish", "--yes"], 0)
            .unwrap();
        assert!(!authority().contains(&old), "the old one is forgotten");
        let published = "get -n kube-system configmap extension-apiserver-authentication -o=jsonpath={.data.client-ca-file}";
        let published: Vec<&str> = published.split(' ').collect();
        let published = wait::until_ok("the CAs to be published again", || {
            site.kubectl("m1", &published)
        });
        assert_eq!(published.unwrap().trim(), authority().trim());
        is_read();
    });

    let status = ["certs", "status", "--metrics", "acme-7.prom"];
    let well = site.provision(&status, 0).unwrap().stdout;
    assert!(well.contains("/etc/kubernetes/pki/apiserver.crt"), "{well}");
    end_tokens_and_leases(site);
    end_all_certificates(site);
    wait::until_true("the API to be down", || read().is_err()).unwrap();
    let ended = site.provision(&status, 1).unwrap().stdout;
    assert!(ended.contains("has expired"), "{ended}");
    site.apply().unwrap();
    is_read();
    site.provision(&status, 0).unwrap();
    site.provision(&["status"], 0).unwrap();
    site.provision(&["plan"], 0).unwrap();
}
