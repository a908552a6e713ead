//! etcd survives a lost data directory and a full database, in a cluster with three masters.

use harness::cluster::provisioned::Site;
use harness::cluster::wait;

const MASTERS: [&str; 3] = ["m1", "m2", "m3"];

/// Defines `root` and `flannel`: etcdctl with either certificate.
pub(crate) const CLIENTS: &str = r#"
    as() { stem=$1; shift; /opt/gatehouse/bin/etcdctl --endpoints=https://127.0.0.1:2379 --cacert=/etc/etcd/pki/ca.crt \
        --cert="$stem.crt" --key="$stem.key" "$@"; }
    root() { as /etc/etcd/pki/root "$@"; }
    flannel() { as /etc/flannel/etcd "$@"; }
"#;

fn shell(site: &Site, host: &str, script: &str) -> String {
    let script = format!("{CLIENTS}{script}");
    site.host(host).succeed(&["sh", "-ec", &script]).unwrap()
}

/// The founder loses its log while all members are stopped, and has old data directories already.
pub(crate) fn the_founder_rejoins(site: &Site) {
    site.kubectl("m1", &["create", "configmap", "kept"])
        .unwrap();
    for master in MASTERS {
        shell(site, master, "systemctl stop etcd");
    }
    let damage = "cd /var/lib/etcd; rm data/member/wal/*.wal; touch data/member/wal/0.tmp
        mkdir data.before-2020-01-01T00:00:00.000000Z data.before-2021-01-01T00:00:00.000000Z
        ! systemctl start etcd";
    shell(site, "m1", damage);
    site.provision(&["apply", "--yes"], 0).unwrap();
    site.kubectl("m1", &["get", "configmap", "kept"]).unwrap();
    let old = shell(site, "m1", "ls -d /var/lib/etcd/data.before-*");
    assert!(old.lines().count() == 2 && !old.contains("2020-"), "{old}");
    shell(site, "m1", "ls /var/lib/etcd/data.before-*/member/snap/db");
}

pub(crate) fn a_full_database_is_reported_and_recovered(site: &Site) {
    let shrink = "mkdir /etc/systemd/system/etcd.service.d
        printf '[Service]\\nEnvironment=ETCD_QUOTA_BACKEND_BYTES=33554432\\n' >/etc/systemd/system/etcd.service.d/quota.conf
        systemctl daemon-reload; systemctl restart etcd";
    shell(site, "m2", shrink);
    // One key, overwritten: only compaction frees the space.
    let fill = "head -c 900000 /dev/zero | tr '\\0' x | root put /fill >/dev/null || :; root alarm list || :";
    wait::until_true("the NOSPACE alarm", || {
        shell(site, "m2", &format!("{fill};").repeat(10)).contains("NOSPACE")
    })
    .unwrap();
    let status = site.provision(&["status"], 1).unwrap().stdout;
    assert!(status.contains("NOSPACE"), "{status}");
    site.provision(&["etcd", "defragment", "--yes"], 0).unwrap();
    wait::until_ok("a write", || {
        site.kubectl("m2", &["create", "configmap", "after"])
    })
    .unwrap();
    wait::until_ok("a healthy cluster", || site.provision(&["status"], 0)).unwrap();
}
