//! kubeadm, beside which the provisioner is measured: the same programs, its control plane in pods.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::json;

use crate::cluster::images::Image;
use crate::cluster::parts::{self, Parts};
use crate::folder;
use crate::timeline::Step;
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

/// Where it is typed.
#[derive(Debug)]
pub struct Kubeadm {
    folder: PathBuf,
}

impl Kubeadm {
    /// Puts what hosts get into this folder, from the programs of [`bundle::programs`](super::bundle::programs).
    ///
    /// # Errors
    /// If something is missing.
    pub fn new(
        folder: &Path,
        kubernetes: &Path,
        programs: &BTreeMap<String, PathBuf>,
    ) -> Result<Self> {
        let parts = Parts::get()?;
        let version = format!("v{}", parts::version(kubernetes)?);
        let by_item: BTreeMap<&str, (&str, &PathBuf)> = programs
            .iter()
            .filter_map(|(place, file)| {
                let mut words = place.splitn(3, '/').skip(1);
                let version = words.next()?;
                Some((words.next()?, (version, file)))
            })
            .collect();
        let program = |item: &str| by_item.get(item).with_context(|| format!("no {item}"));
        let (etcd, _) = program("etcd")?;
        let config = config(&version, etcd);
        let file = folder.join("kubeadm.yaml");
        folder::write(&file, &config)?;
        let images = Tool::new(&kubernetes.join("kubeadm").to_string_lossy())
            .args(["config", "images", "list", "--config"])
            .args([&file])
            .succeed()?;
        let mut found = BTreeMap::new();
        for reference in images.lines() {
            let name = reference
                .rsplit('/')
                .next()
                .and_then(|it| it.split(':').next());
            let name = name.context("an image has a name")?;
            let image =
                match name {
                    "coredns" => continue,
                    "pause" => Image::pause(&parts)?.named(reference),
                    _ => {
                        let path = format!("/usr/bin/{name}");
                        let image =
                            Image::new(reference, &[]).program(&parts, program(name)?.1, &path)?;
                        match name {
                            "kube-proxy" => image
                                .link("/usr/local/bin/kube-proxy", &path)
                                .program(&parts, Path::new("/usr/sbin/nft"), "/usr/sbin/nft")?,
                            _ => image,
                        }
                    }
                };
            found.insert(name.to_owned(), image);
        }
        let pause = found
            .get("pause")
            .context("no pause image")?
            .name()
            .to_owned();
        for (kind, names) in [
            ("worker", &["pause", "kube-proxy"][..]),
            (
                "master",
                &[
                    "pause",
                    "kube-proxy",
                    "etcd",
                    "kube-apiserver",
                    "kube-controller-manager",
                    "kube-scheduler",
                ],
            ),
        ] {
            let root = folder.join(kind);
            let put = |path: &str, text: &str| folder::write(&place(&root, path)?, text);
            put("etc/kubeadm.yaml", &config)?;
            put(
                "etc/containerd/config.toml",
                &CONTAINERD.replace("PAUSE", &pause),
            )?;
            put("etc/systemd/system/containerd.service", CONTAINERD_UNIT)?;
            put("etc/systemd/system/kubelet.service", KUBELET_UNIT)?;
            put("etc/cni/net.d/10-pods.conflist", &network())?;
            for item in [
                "containerd",
                "containerd-shim-runc-v2",
                "ctr",
                "runc",
                "kubelet",
                "kubectl",
            ] {
                install(
                    program(item)?.1,
                    &place(&root, &format!("usr/local/bin/{item}"))?,
                )?;
            }
            install(
                &kubernetes.join("kubeadm"),
                &place(&root, "usr/local/bin/kubeadm")?,
            )?;
            for item in ["bridge", "host-local", "loopback", "portmap"] {
                install(
                    program(&format!("cni/{item}"))?.1,
                    &place(&root, &format!("opt/cni/bin/{item}"))?,
                )?;
            }
            for name in names {
                let image = found
                    .get(*name)
                    .with_context(|| format!("no image {name}"))?;
                image.save(&place(&root, &format!("var/tmp/images/{name}.tar"))?)?;
            }
        }
        folder::write(&folder.join("kubeadm.sh"), SCRIPT)?;
        Ok(Self {
            folder: folder.to_owned(),
        })
    }

    /// Runs the script, in the place that `tool` is prepared for. Gives its steps.
    ///
    /// # Errors
    /// If it fails.
    pub fn run(&self, prepare: impl Fn(Tool) -> Tool, line: &[&str]) -> Result<Vec<Step>> {
        let steps = self.folder.join("steps");
        folder::write(&steps, "")?;
        let script = Tool::new("bash").args(["kubeadm.sh"]).args(line);
        prepare(script.folder(&self.folder)).succeed()?;
        let text = fs::read_to_string(&steps)?;
        text.lines()
            .map(|line| {
                let words: Vec<&str> = line.split('\t').collect();
                let [host, what, begins, ends] = words[..] else {
                    anyhow::bail!("no step: {line}");
                };
                Ok(Step {
                    host: host.to_owned(),
                    what: what.to_owned(),
                    begins: begins.parse()?,
                    ends: ends.parse()?,
                })
            })
            .collect()
    }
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
    let documents = [
        json!({
            "apiVersion": "kubeadm.k8s.io/v1beta4",
            "kind": "InitConfiguration",
            "bootstrapTokens": [{"token": "abcdef.0123456789abcdef"}],
        }),
        json!({
            "apiVersion": "kubeadm.k8s.io/v1beta4",
            "kind": "ClusterConfiguration",
            "kubernetesVersion": kubernetes,
            "imageRepository": REPOSITORY,
            "etcd": {"local": {"imageTag": format!("{etcd}-0")}},
            "networking": {"podSubnet": "10.245.0.0/16"},
        }),
        // As the provisioner tells them on machines with the first version of control groups.
        json!({
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "failCgroupV1": false,
            "failSwapOn": false,
        }),
        json!({
            "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
            "kind": "KubeProxyConfiguration",
            "mode": "nftables",
        }),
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
