//! Linkerd, the service mesh. [`installers`](crate::installers) runs its own command line.

use super::{Addon, Enabled};
use crate::model::stack::official::{Row, Template};

const NAME: &str = "linkerd";

pub(crate) const ADDON: Addon = Addon {
    name: NAME,
    enabled: Enabled::Switch { default: false },
    releases: &[
        Row {
            component: NAME,
            version: "edge-26.8.3",
            tested: Some("edge-26.8.3"),
            licence: "Apache-2.0",
            items: &["linkerd"],
            place: Template::Files(
                "https://github.com/linkerd/linkerd2/releases/download/{version}/linkerd2-cli-{version}-linux-{arch}",
                "https://api.github.com/repos/linkerd/linkerd2/releases/tags/{version}",
            ),
        },
        Row {
            component: NAME,
            version: "edge-26.8.3",
            tested: Some("edge-26.8.3"),
            licence: "Apache-2.0",
            items: &["images/linkerd-controller.tar"],
            place: Template::Image("cr.l5d.io/linkerd/controller:{version}"),
        },
        Row {
            component: NAME,
            version: "edge-26.8.3",
            tested: Some("edge-26.8.3"),
            licence: "Apache-2.0",
            items: &["images/linkerd-proxy.tar"],
            place: Template::Image("cr.l5d.io/linkerd/proxy:{version}"),
        },
    ],
    manifest: |_| None,
};
