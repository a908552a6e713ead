//! A master's [ingress guard](agent::ingress_guard).

use agent::component::{Authority, Component, Shared};
use agent::ingress_guard::{KUBECONFIG, UNIT, USER};

use super::unit::{self, CommandLine};
use super::{Context, client, empty, item, kubeconfig, shared, unit_file};

const NAME: &str = "ingress-guard";
const IDENTITY: &str = "/etc/kubernetes/pki/ingress-guard";

pub(super) fn component(context: &Context<'_>) -> Component {
    let command = CommandLine::new(context.stack, context.stack.agent()).word(NAME);
    let unit = unit::service(
        "Guard of the Ingresses' passwords and allow lists",
        "kube-apiserver.service",
        &command,
        &[unit::CONFINED],
    );
    Component {
        files: vec![
            item(context.stack.agent()),
            shared(Shared::AuthorityCertificate(Authority::Cluster)),
            kubeconfig::file(KUBECONFIG, USER, IDENTITY),
            unit_file(UNIT, unit),
        ],
        certificates: vec![client(IDENTITY, Authority::Cluster, USER, None)],
        unit: Some(UNIT),
        ready: Some(unit::active(UNIT)),
        ..empty(NAME)
    }
}
