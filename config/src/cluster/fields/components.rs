//! `components` and `volumes`: what is installed in addition to Kubernetes.

use serde_json::json;

use crate::cluster::{Ingress, IngressController};
use crate::net::kinds::size;
use crate::reader::kinds::{Boolean, Switch, choice, integer};
use crate::reader::{Kind, declare_mapping};

declare_mapping! {
    /// What is installed besides Kubernetes itself.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Components {
        /// The ingress controller on ports 31380 and 31390. `f5`: F5's NGINX Ingress Controller. `ingress-nginx`: the
        /// Kubernetes project's controller. `f5-first`, `ingress-nginx-first`: both run, and the named one receives the
        /// requests. `true`: keep the cluster's current controller; a new cluster gets F5's.
        pub ingress: Ingress = defaulted(ingress(), json!(true)),
        /// Linkerd, the service mesh.
        pub linkerd: bool = defaulted(Boolean, json!(false)),
        /// Run the node guard on every host.
        pub nodeguard: bool = defaulted(Boolean, json!(true)),
        /// Run a registrar on every host.
        pub registrar: bool = defaulted(Boolean, json!(true)),
    }
}

declare_mapping! {
    /// Persistent volumes that each worker has: folders on its disk, made in advance.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Volumes {
        /// Number of volumes on each worker.
        pub count: usize = required(integer(1..=100)) => usize::try_from(count?).ok()?,
        /// Capacity declared for each PersistentVolume. It is not enforced.
        pub size: u64 = required(size(1 << 20, 1 << 50).usually(64 << 20, 16 << 40)),
    }
}

fn ingress() -> impl Kind<Value = Ingress> {
    Switch {
        off: Ingress::Off,
        on: Ingress::On,
        words: choice(&[
            ("f5", Ingress::Only(IngressController::F5)),
            ("f5-first", Ingress::Both(IngressController::F5)),
            (
                "ingress-nginx",
                Ingress::Only(IngressController::IngressNginx),
            ),
            (
                "ingress-nginx-first",
                Ingress::Both(IngressController::IngressNginx),
            ),
        ]),
    }
}
