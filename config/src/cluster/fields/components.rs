//! `components` and `volumes`: what is installed in addition to Kubernetes.

use serde_json::json;

use crate::cluster::{Components, Ingress, IngressController, Volumes};
use crate::net::kinds::size;
use crate::reader::kinds::{Boolean, Switch, choice, integer};
use crate::reader::{Fields, Mapping};

impl Mapping for Components {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let ingress = f.defaulted(
            "ingress",
            "The ingress controller on ports 31380 and 31390. `f5`: F5's NGINX Ingress \
             Controller. `ingress-nginx`: the Kubernetes project's controller. `f5-first`, \
             `ingress-nginx-first`: both run, and the named one receives the requests. `true`: \
             keep the cluster's current controller; a new cluster gets F5's.",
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
            },
            json!(true),
        );
        let linkerd = f.defaulted(
            "linkerd",
            "Linkerd, the service mesh.",
            Boolean,
            json!(false),
        );
        let nodeguard = f.defaulted(
            "nodeguard",
            "Run the node guard on every host.",
            Boolean,
            json!(true),
        );
        let registrar = f.defaulted(
            "registrar",
            "Run a registrar on every host.",
            Boolean,
            json!(true),
        );
        Some(Self {
            ingress: ingress?,
            linkerd: linkerd?,
            nodeguard: nodeguard?,
            registrar: registrar?,
        })
    }
}

impl Mapping for Volumes {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let count = f.required(
            "count",
            "Number of volumes on each worker.",
            integer(1..=100),
        );
        let size = f.required(
            "size",
            "Capacity declared for each PersistentVolume. It is not enforced.",
            size(1 << 20, 1 << 50).usually(64 << 20, 16 << 40),
        );
        Some(Self {
            count: usize::try_from(count?).ok()?,
            size: size?,
        })
    }
}
