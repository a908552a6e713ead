//! Admission policies that refuse an object, or warn, if it would not have its effect. They run inside the API server.

mod ingresses;

use config::cluster::IngressController;
use config::ports::API_SERVER;
use serde_json::{Value, json};

use super::{Addon, Enabled, Input, ingress, metrics_server};
use crate::model::render::manifest::{Manifest, object};

pub(crate) const MANIFEST: &str = "admission policies";
/// The first minor release with a stable ValidatingAdmissionPolicy.
pub(crate) const WITH_POLICIES: u16 = 30;
/// The first in which its expressions can parse addresses.
const WITH_CIDR: u16 = 31;
const NETWORKING: &str = "networking.k8s.io";
const AUTOSCALERS: [&str; 2] = ["autoscaling", "horizontalpodautoscalers"];

pub(super) const ADDON: Addon = Addon {
    name: "admission",
    enabled: Enabled::When(|_, stack| stack.kubernetes.minor >= WITH_POLICIES),
    components: &[],
    manifest: |it| Some(manifest(it)),
};

/// It always has the same objects, so that no outdated one stays behind.
fn manifest(input: &Input<'_>) -> Manifest {
    let Input { spec, stack, .. } = input;
    let controller = stack.ingress.first().copied();
    let of_ingresses = |name: &str, action, checks: Option<Vec<Value>>| {
        let mut objects = policy(
            name,
            action,
            [NETWORKING, "ingresses"],
            checks.unwrap_or_default(),
        );
        objects[0]["spec"]["variables"] = ingresses::variables();
        objects
    };
    let mut refusals = of_ingresses(
        "ingress",
        "Deny",
        controller.map(|it| ingresses::refusals(spec, stack, it)),
    );
    refusals[0]["spec"]["matchConditions"] =
        json!([{"name": "changed", "expression": ingresses::is_changed()}]);
    let is_f5 = controller == Some(IngressController::F5);
    let exposures = of_ingresses(
        "ingress-protection",
        "Deny",
        is_f5.then(|| vec![ingresses::lost_protection()]),
    );
    let mut exposures = compared_with(["networking.k8s.io/v1", "Ingress"], exposures);
    exposures[0]["spec"]["matchConditions"] = refusals[0]["spec"]["matchConditions"].clone();
    // An API server that has not listed the Ingresses yet would refuse them all.
    exposures[0]["spec"]["failurePolicy"] = "Ignore".into();
    let comparisons = ingresses::comparisons().map(|([version, kind], check)| {
        let objects = of_ingresses(
            &format!("ingress-and-{}", kind.to_lowercase()),
            "Warn",
            is_f5.then(|| vec![check]),
        );
        compared_with([version, kind], objects)
    });
    let services = vec![
        check(
            if stack.load_balancers {
                "true"
            } else {
                "object.spec.type != 'LoadBalancer'"
            },
            "this cluster has no load balancers, so the Service gets no address: use an Ingress for HTTP and gRPC, or kubectl port-forward",
        ),
        check(
            &format!(
                "object.spec.type != 'NodePort' && !has(object.spec.externalIPs) || request.namespace == '{}' || {}",
                ingress::NAME,
                !spec.components.nodeguard
            ),
            "the firewall closes node ports and external IPs to other hosts: use an Ingress, or ask the operator to list the port in firewall.expose",
        ),
    ];
    let has_metrics = metrics_server::ADDON.is_enabled(spec, stack);
    let metrics_api = check(
        &format!(
            "!{has_metrics} || object.metadata.name != 'v1beta1.metrics.k8s.io' || object.spec.service.name == '{}'",
            metrics_server::NAME
        ),
        "the cluster already has metrics-server, and will restore this object: use that one, or ask the operator to switch it off",
    );
    let autoscalers = check(
        &has_metrics.to_string(),
        "scaling by CPU or memory needs metrics-server: ask the operator for that add-on, unless you run your own",
    );
    let targets = ["Deployment", "StatefulSet"].map(|kind| {
        let name = format!("autoscaler-and-{}", kind.to_lowercase());
        compared_with(
            ["apps/v1", kind],
            policy(&name, "Warn", AUTOSCALERS, vec![has_requests(kind)]),
        )
    });
    let objects = [
        refusals,
        exposures,
        policy(
            "metrics-api",
            "Warn",
            ["apiregistration.k8s.io", "apiservices"],
            vec![metrics_api],
        ),
        of_ingresses(
            "ingress-advice",
            "Warn",
            controller.map(|it| ingresses::warnings(spec, stack, it)),
        ),
        policy("service", "Warn", ["", "services"], services),
        policy(
            "network-policy",
            "Warn",
            [NETWORKING, "networkpolicies"],
            network_policy_warnings(input),
        ),
        policy("autoscaler", "Warn", AUTOSCALERS, vec![autoscalers]),
    ];
    Manifest {
        name: MANIFEST,
        objects: [objects.concat(), comparisons.concat(), targets.concat()].concat(),
    }
}

fn network_policy_warnings(Input { spec, stack, .. }: &Input<'_>) -> Vec<Value> {
    let mut checks = vec![
        check(
            &stack.network_policy.to_string(),
            "NetworkPolicies are not enforced in this cluster: ask the operator to set networks.policies",
        ),
        check(
            "(!has(object.spec.ingress) || 'Ingress' in object.spec.policyTypes) && (!has(object.spec.egress) || 'Egress' in object.spec.policyTypes)",
            "rules for a direction that is not in policyTypes have no effect: add it",
        ),
    ];
    let allows = |direction: &str, port: u16| {
        let is_port = format!(
            "type(p.port) == int && p.port <= {port} && {port} <= p.?endPort.orValue(p.port)"
        );
        format!(
            "object.spec.?{direction}.orValue([]).exists(r, r.?ports.orValue([]).exists(p, has(p.port) && {is_port}))"
        )
    };
    checks.push(check(
        &format!("!{} || {}", allows("egress", 6443), allows("egress", API_SERVER)),
        &format!("the Kubernetes API of this cluster is on port {API_SERVER}, not 6443: allow that port too"),
    ));
    if stack.linkerd {
        checks.push(check(
            "!object.spec.?ingress.orValue([]).exists(r, has(r.ports))",
            "Linkerd sends all traffic between meshed pods to port 4143, so a rule blocks its clients without that port, and opens every port with it: limit the ports of meshed pods with Linkerd's own policies",
        ));
    }
    if stack.kubernetes.minor >= WITH_CIDR {
        checks.push(check(
            &format!("!object.spec.?egress.orValue([]).exists(r, r.?to.orValue([]).exists(p, has(p.ipBlock) && cidr('{}').containsCIDR(p.ipBlock.cidr)))", spec.networks.services),
            "an ipBlock never matches a Service's address: select its pods, or allow TCP 8443 for the Kubernetes API",
        ));
    }
    checks
}

/// Utilization is a share of the request. Version 1 of the API has no `metrics`, and scales by CPU.
fn has_requests(kind: &str) -> Value {
    let resources = "(has(object.spec.metrics) ? object.spec.metrics.filter(m, m.?resource.?target.?type.orValue('') == 'Utilization').map(m, m.resource.name) : ['cpu'])";
    let pod = "params.spec.template.spec";
    check(
        &format!(
            "object.spec.scaleTargetRef.kind != '{kind}' || object.spec.scaleTargetRef.name != params.metadata.name || has({pod}.resources) || \
             {resources}.all(r, {pod}.containers.all(c, r in c.?resources.?requests.orValue({{}}) || r in c.?resources.?limits.orValue({{}})))"
        ),
        "scaling by utilization needs a request for that resource in each container: use kubectl set resources, unless a LimitRange sets one",
    )
}

/// Runs a policy once for each object of a kind in the namespace, as `params`.
fn compared_with([version, kind]: [&str; 2], [mut policy, mut binding]: [Value; 2]) -> [Value; 2] {
    policy["spec"]["paramKind"] = json!({"apiVersion": version, "kind": kind});
    binding["spec"]["paramRef"] = json!({"selector": {}, "parameterNotFoundAction": "Allow"});
    [policy, binding]
}

/// A policy and its binding.
pub(super) fn policy(
    name: &str,
    action: &str,
    [group, resource]: [&str; 2],
    mut checks: Vec<Value>,
) -> [Value; 2] {
    const API: &str = "admissionregistration.k8s.io/v1";
    let name = format!("gatehouse-{name}");
    checks.extend(checks.is_empty().then(|| json!({"expression": "true"})));
    let rule = json!({"apiGroups": [group], "apiVersions": ["*"], "operations": ["CREATE", "UPDATE"], "resources": [resource]});
    let policy = json!({"spec": {
        "failurePolicy": if action == "Deny" { "Fail" } else { "Ignore" },
        "matchConstraints": {"resourceRules": [rule]},
        "validations": checks,
    }});
    let binding = json!({"spec": {"policyName": name, "validationActions": [action]}});
    [
        object([API, "ValidatingAdmissionPolicy"], None, &name, policy),
        object(
            [API, "ValidatingAdmissionPolicyBinding"],
            None,
            &name,
            binding,
        ),
    ]
}

pub(super) fn check(condition: &str, message: &str) -> Value {
    json!({"expression": condition, "message": message})
}
