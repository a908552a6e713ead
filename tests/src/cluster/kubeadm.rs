//! kubeadm, beside which the provisioner is measured: the same programs, its control plane in pods.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::json;

use crate::cluster::bundle;
use crate::cluster::images::Image;
use crate::cluster::parts::{self, Parts};
use crate::folder;
use crate::tool::Tool;

const SCRIPT: &str = include_str!("kubeadm.sh");
/// Whose images they are.
const REPOSITORY: &str = "gatehouse.test";
/// What containerd and kubelet are told on every host.
const CONTAINERD: &str = r#"version = 2
[plugins."io.containerd.grpc.v1.cri"]
  restrict_oom_score_adj = true
  sandbox_image = "PAUSE"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
  runtime_type = "io.containerd.runc.v2"
  options = { SystemdCgroup = true }
"#;
const CONTAINERD_UNIT: &str = "[Service]\nType=notify\nExecStart=/usr/local/bin/containerd\nDelegate=yes\nKillMode=process\n\
     [Install]\nWantedBy=multi-user.target\n";
const KUBELET_UNIT: &str = "[Service]\nEnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env\n\
     ExecStart=/usr/local/bin/kubelet --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf \
     --kubeconfig=/etc/kubernetes/kubelet.conf --config=/var/lib/kubelet/config.yaml $KUBELET_KUBEADM_ARGS\n\
     Restart=always\nRestartSec=1\n[Install]\nWantedBy=multi-user.target\n";
/// Images that workers run as well.
const EVERYWHERE: [&str; 2] = ["pause", "kube-proxy"];
/// What kube-proxy writes its rules with.
const NFT: &str = "/usr/sbin/nft";

/// Where it is typed.
#[derive(Debug)]
pub struct Kubeadm {
    folder: PathBuf,
}

impl Kubeadm {
    /// Puts what hosts get into this folder: the programs that a bundle of this Kubernetes has.
    ///
    /// # Errors
    /// If something is missing.
    pub fn new(folder: &Path, kubernetes: &Path) -> Result<Self> {
        let version = parts::version(kubernetes)?;
        let mut programs = bundle::programs(kubernetes)?;
        let kubeadm = kubernetes.join("kubeadm");
        programs.insert(format!("kubernetes/{version}/kubeadm"), kubeadm);
        let programs = Programs(programs);
        let config = config(&version, programs.find("etcd")?.0);
        folder::write(&folder.join("kubeadm.yaml"), &config)?;
        let images = images(&programs, &folder.join("kubeadm.yaml"))?;
        let pause = images.get("pause").context("no pause image")?.name();
        let containerd = CONTAINERD.replace("PAUSE", pause);
        for kind in ["master", "worker"] {
            let root = folder.join(kind);
            let put = |path: &str, text: &str| folder::write(&place(&root, path)?, text);
            put("etc/kubeadm.yaml", &config)?;
            put("etc/containerd/config.toml", &containerd)?;
            put("etc/systemd/system/containerd.service", CONTAINERD_UNIT)?;
            put("etc/systemd/system/kubelet.service", KUBELET_UNIT)?;
            put("etc/cni/net.d/10-pods.conflist", &network())?;
            let mut items = vec!["containerd", "containerd-shim-runc-v2", "ctr", "runc"];
            items.extend(["kubelet", "kubeadm"]);
            items.extend((kind == "master").then_some("kubectl"));
            for item in items {
                let to = place(&root, &format!("usr/local/bin/{item}"))?;
                install(programs.find(item)?.1, &to)?;
            }
            for item in ["bridge", "host-local", "loopback", "portmap"] {
                let to = place(&root, &format!("opt/cni/bin/{item}"))?;
                install(programs.find(&format!("cni/{item}"))?.1, &to)?;
            }
            for (name, image) in &images {
                if kind == "master" || EVERYWHERE.contains(&name.as_str()) {
                    image.save(&place(&root, &format!("var/tmp/images/{name}.tar"))?)?;
                }
            }
        }
        folder::write(&folder.join("kubeadm.sh"), SCRIPT)?;
        Ok(Self {
            folder: folder.to_owned(),
        })
    }

    /// Runs the script, in the place that `tool` is prepared for. Returns how long it took.
    ///
    /// # Errors
    /// If it fails.
    pub fn run(
        &self,
        prepare: impl Fn(Tool) -> Tool,
        ssh_config: &Path,
        line: &[&str],
    ) -> Result<Duration> {
        fs::copy(ssh_config, self.folder.join("ssh_config"))?;
        let script = Tool::new("bash").args(["kubeadm.sh"]).args(line);
        let began = Instant::now();
        prepare(script.folder(&self.folder)).succeed()?;
        Ok(began.elapsed())
    }
}

/// Files by their place among releases: `etcd/3.5.30/etcd`.
struct Programs(BTreeMap<String, PathBuf>);

impl Programs {
    /// The version of an item, and where it is.
    fn find(&self, item: &str) -> Result<(&str, &Path)> {
        let found = self.0.iter().find_map(|(place, file)| {
            let (_, rest) = place.split_once('/')?;
            let (version, name) = rest.split_once('/')?;
            (name == item).then_some((version, file.as_path()))
        });
        found.with_context(|| format!("no {item}"))
    }
}

/// Those that kubeadm asks for with this configuration, by their last names.
fn images(programs: &Programs, config: &Path) -> Result<BTreeMap<String, Image>> {
    let parts = Parts::get()?;
    let references = Tool::new(&programs.find("kubeadm")?.1.to_string_lossy())
        .args(["config", "images", "list", "--config"])
        .args([config])
        .succeed()?;
    let mut images = BTreeMap::new();
    for reference in references.lines() {
        let name = reference.rsplit('/').next();
        let name = name.and_then(|it| it.split(':').next());
        let name = name.context("an image has a name")?;
        let with =
            |path: &str| Image::new(reference, &[]).program(&parts, programs.find(name)?.1, path);
        let image = match name {
            // It is never started. If it were missing, kubeadm would lose time looking for it.
            "coredns" => Image::new(reference, &[]),
            "pause" => Image::pause(&parts)?.named(reference),
            "kube-proxy" => {
                with("/usr/local/bin/kube-proxy")?.program(&parts, Path::new(NFT), NFT)?
            }
            _ => with(&format!("/usr/bin/{name}"))?,
        };
        images.insert(name.to_owned(), image);
    }
    Ok(images)
}

fn place(root: &Path, path: &str) -> Result<PathBuf> {
    let file = root.join(path);
    fs::create_dir_all(file.parent().context("a file is in a folder")?)?;
    Ok(file)
}

fn install(program: &Path, place: &Path) -> Result<()> {
    fs::copy(program, place).with_context(|| format!("copy {}", program.display()))?;
    Ok(fs::set_permissions(
        place,
        fs::Permissions::from_mode(0o755),
    )?)
}

fn config(kubernetes: &str, etcd: &str) -> String {
    // Both as the provisioner tells them on machines like these.
    let kubelet = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "failSwapOn": false,
        "failCgroupV1": false,
    });
    let proxy = json!({
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
        "mode": "nftables",
        "conntrack": {"maxPerCore": 0, "min": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s"},
    });
    let documents = [
        json!({
            "apiVersion": "kubeadm.k8s.io/v1beta4",
            "kind": "InitConfiguration",
            "bootstrapTokens": [{"token": "abcdef.0123456789abcdef"}],
        }),
        json!({
            "apiVersion": "kubeadm.k8s.io/v1beta4",
            "kind": "ClusterConfiguration",
            "kubernetesVersion": format!("v{kubernetes}"),
            "imageRepository": REPOSITORY,
            "etcd": {"local": {"imageTag": format!("{etcd}-0")}},
            "networking": {"podSubnet": "10.245.0.0/16"},
        }),
        kubelet,
        proxy,
    ];
    documents.map(|it| it.to_string()).join("\n---\n")
}

fn network() -> String {
    let addresses = json!({
        "type": "host-local",
        "ranges": [[{"subnet": "10.245.HOST.0/24"}]],
        "routes": [{"dst": "0.0.0.0/0"}],
    });
    let bridge = json!({"type": "bridge", "bridge": "cni0", "isGateway": true, "ipMasq": true, "ipam": addresses});
    json!({"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}).to_string()
}
