//! The checks of Ingresses, in CEL. JSON strings and lists are valid CEL literals.

use agent::ingress_guard::{self, DENY_LIST, MERGEABLE, OFF, PROTECTIONS};
use config::cluster::{ClusterSpec, Gateway, IngressController};
use serde_json::{Value, json};

use super::{WITH_CIDR, check};
use crate::model::render::ingress::annotations::{
    COMMUNITY, EQUIVALENTS, F5, F5_NAMES, F5_VALUES, SOURCE_RANGES, protections,
};
use crate::model::render::ingress::{CLASS, HEAD_SIZE, serves_grpc};
use crate::model::render::registrar::apps_pattern;
use crate::model::stack::{self, Stack};

/// Comparing more items with each other would exceed CEL's cost limit.
const MAX_COMPARED: usize = 100;

/// When the refusals apply. An Ingress from before them can still lose its finalizers, and be closed.
pub(super) fn is_changed() -> String {
    format!(
        "request.userInfo.username != '{}' && (oldObject == null || object.spec != oldObject.spec || object.metadata.?annotations != oldObject.metadata.?annotations)",
        ingress_guard::USER
    )
}

/// `annotations` and `rules` are empty for an Ingress of another class.
pub(super) fn variables() -> Value {
    [
        ("ours", is_ours("object")),
        (
            "annotations",
            "variables.ours ? object.metadata.?annotations.orValue({}) : {}".to_owned(),
        ),
        (
            "active",
            format!(
                "variables.annotations.filter(k, {})",
                is_active("variables.annotations[k]")
            ),
        ),
        (
            "rules",
            "variables.ours ? object.spec.?rules.orValue([]) : []".to_owned(),
        ),
        (
            "hosts",
            "variables.rules.map(r, r.?host.orValue(''))".to_owned(),
        ),
        (
            "paths",
            "variables.rules.map(r, r.?http.?paths.orValue([]))".to_owned(),
        ),
    ]
    .map(|(name, expression)| json!({"name": name, "expression": expression}))
    .into()
}

/// [`ingress_guard::is_active`] for the annotation `k`.
fn is_active(value: &str) -> String {
    format!(
        "(!({value} in {}) || k.endsWith('{DENY_LIST}') && {value} != '')",
        json!(OFF)
    )
}

fn is_ours(ingress: &str) -> String {
    format!(
        "{ingress}.metadata.?annotations[?'kubernetes.io/ingress.class'].orValue({ingress}.spec.?ingressClassName.orValue('')) in ['', '{CLASS}']"
    )
}

pub(super) fn refusals(
    spec: &ClusterSpec,
    stack: &Stack,
    controller: IngressController,
) -> Vec<Value> {
    let mut checks = Vec::from_iter(protections(spec, controller).iter().map(|it| {
        let unless = it
            .equivalent
            .map(|name| format!(" && !('{name}' in variables.active)"))
            .unwrap_or_default();
        let ignored = format!(
            "variables.active.filter(k, {}.exists(p, k.startsWith(p)){unless})",
            json!(it.prefixes)
        );
        none(&ignored, &format!("would not be enforced: {}", it.advice))
    }));
    if controller != IngressController::F5 {
        return checks;
    }
    let is_range = match spec.version.minor {
        ..WITH_CIDR => "r.trim().matches('^[0-9a-fA-F:.]+(/[0-9]+)?$')",
        _ => "isIP(r.trim()) || isCIDR(r.trim())",
    };
    let lists = json!(SOURCE_RANGES.map(|it| format!("{COMMUNITY}{it}")));
    let is_backend = "object.spec.?defaultBackend.?service.?name.orValue('') == n || variables.paths.exists(s, s.exists(p, p.backend.?service.?name.orValue('') == n))";
    let is_unique = |list: &str| {
        format!("[{list}].all(l, size(l) > {MAX_COMPARED} || l.all(a, l.exists_one(b, a == b)))")
    };
    checks.extend(F5_VALUES.map(|(names, values, example)| {
    let invalid = format!("variables.annotations.filter(k, k.matches('^{F5}({names})$') && !variables.annotations[k].matches('^({values})$'))");
    none(&invalid, &format!("has an invalid value: write it like \"{example}\""))
}));
    checks.extend([
        buffers_fit(spec),
none(
 &format!("variables.annotations.filter(k, k.matches('^{F5}(grpc|ssl|websocket)-services$') && !variables.annotations[k].split(',').all(n, {is_backend}))"),
 "must be Services of this Ingress, separated by commas without spaces",
),
        check(&format!("variables.annotations[?'{MERGEABLE}'].orValue('') != 'master' || variables.paths.all(s, size(s) == 0)"), "a master cannot have paths: move them to a minion"),
        none(
            &format!("{}.filter(p, variables.active.exists(k, k in ['{COMMUNITY}use-regex', '{COMMUNITY}rewrite-target']))", literal_paths("[(]")),
            "would be matched literally: set nginx.org/path-regex and nginx.org/rewrite-target, or use an HTTPRoute with the cluster's `gateway`",
        ),
        none(&literal_paths("[{}; ]"), "cannot be a path: remove braces, semicolons and spaces"),
        none(
            &format!("variables.annotations.filter(k, k in {lists} && !variables.annotations[k].split(',').all(r, r.trim() == '' || !r.contains('255.255.255.255') && ({is_range})))"),
            "must be unicast addresses or CIDR ranges, separated by commas",
        ),
        check("!variables.ours || size(variables.rules) > 0", "a defaultBackend alone is not served: add a rule with a host"),
        check(&is_unique("variables.hosts"), "a host is in two rules: put all its paths into one"),
        check(
            &format!("variables.paths.all(s, {})", is_unique("s.map(p, (p.pathType == 'Exact' ? '=' : '') + p.?path.orValue('/'))")),
            "a path is listed twice for one host: remove one",
        ),
        check("variables.paths.all(s, s.all(p, has(p.backend.service)))", "resource backends are not supported: use a Service"),
    ]);
    if stack
        .version(stack::ingress::image(controller))
        .is_some_and(|it| it < stack::at(5, 6, 0))
    {
        checks.push(check(
            "!variables.paths.exists(s, s.exists(p, p.?path.orValue('').matches('^/etc/|/root|/var')))",
            "this version of the controller rejects an Ingress with /etc/, /root or /var in a path: use an HTTPRoute with the cluster's `gateway`",
        ));
    } else {
        checks.push(check(
            "!variables.paths.exists(s, s.exists(p, p.?path.orValue('').matches('^/(etc/|(root|var)(/|$))')))",
            "the controller rejects an Ingress with a path that begins with /etc/, /root or /var: use an HTTPRoute, or the path /",
        ));
    }
    if !spec.edge.apps.passthrough {
        checks.push(check(
            &format!("'{MERGEABLE}' in variables.annotations || !variables.paths.exists(s, size(s) == 1 && s[0].?path.orValue('').startsWith('/.well-known/acme-challenge/'))"),
            "an ACME solver is not needed: add the host to the cluster's `domains`, and the routers obtain its certificate",
        ));
    }
    checks
}

/// NGINX's own rules for these sizes (`ngx_http_proxy_merge_loc_conf`).
fn buffers_fit(spec: &ClusterSpec) -> Value {
    let value = |name: &str, default: &str| {
        let operators = spec.ingress_config.f5.iter().find(|it| it.0 == name);
        format!(
            "variables.annotations[?'{F5}{name}'].orValue({})",
            json!(operators.map_or(default, |it| it.1.trim()))
        )
    };
    let (head, buffers) = (
        value("proxy-buffer-size", HEAD_SIZE),
        value("proxy-buffers", &format!("4 {HEAD_SIZE}")),
    );
    let (busy, file) = (
        value("proxy-busy-buffers-size", "0"),
        value("proxy-max-temp-file-size", "0"),
    );
    let numbers = format!(
        "({buffers}.split(' ') + [{head}, {busy}, {file}]).map(v, int(v.find('[0-9]+')) * (v.matches('[kK]') ? 1024 : v.matches('[mM]') ? 1048576 : 1))"
    );
    let rules = "[[n[1], n[2]].max()].all(m, (n[3] == 0 ? 2 * m : n[3]) <= (n[0] - 1) * n[1] && [n[3], n[4]].all(s, s == 0 || s >= m))";
    check(
        &format!(
            "!variables.annotations.exists(k, k.matches('^{F5}proxy-.*(size|buffers)$')) || [{numbers}].all(n, {rules})"
        ),
        "the buffer sizes do not fit together: with nginx.org/proxy-buffer-size 128k, for example, set nginx.org/proxy-buffers to \"4 128k\"",
    )
}

/// The first path of each host that matches a pattern, unless paths are regular expressions.
fn literal_paths(pattern: &str) -> String {
    format!(
        "variables.paths.map(s, s.filter(p, !('{F5}path-regex' in variables.active) && p.?path.orValue('').matches('{pattern}'))).filter(s, size(s) > 0).map(s, string(s[0].path))"
    )
}

pub(super) fn warnings(
    spec: &ClusterSpec,
    stack: &Stack,
    controller: IngressController,
) -> Vec<Value> {
    let pattern = apps_pattern(spec);
    let (own, domains) = (
        pattern.replace('.', "[.]").replace('*', "[^.]+"),
        json!(stack.domains),
    );
    let wildcard = format!(
        "h == '*.{}' || h.startsWith('*') && {domains}.exists(d, d.endsWith(h.substring(1)))",
        spec.dns.zone
    );
    let mut checks = vec![
        check(
            &format!(
                "variables.ours || {}",
                matches!(spec.gateway, Gateway::Service { .. })
            ),
            &format!(
                "the routers send requests only to the class {CLASS}: set ingressClassName to it"
            ),
        ),
        none(
            &format!(
                "variables.hosts.filter(h, !(h == '' || h.matches('^{own}$') || h in {domains} || {wildcard}))"
            ),
            &format!(
                "is not routed to this cluster: use {pattern}, or add it to the cluster's `domains` and create its DNS records"
            ),
        ),
        match spec.edge.apps.passthrough {
            true => check(
                "has(object.spec.tls)",
                "the cluster terminates TLS itself, so clients cannot connect: add spec.tls",
            ),
            false => check(
                "!object.spec.?tls.orValue([]).exists(t, has(t.secretName))",
                "the routers present their own certificate, not the one in spec.tls: you can remove it",
            ),
        },
    ];
    if spec.gateway != Gateway::Off {
        checks.push(check(
            "!('' in variables.hosts)",
            "a rule without a host gets no requests, because other host names go to the cluster's `gateway`: name the host",
        ));
    }
    if !serves_grpc(spec, stack) {
        checks.push(none(
            &format!("variables.active.filter(k, k == '{F5}grpc-services' || k == '{COMMUNITY}backend-protocol' && variables.annotations[k].upperAscii().startsWith('GRPC'))"),
            "does not work: ask the operator for edge.mutual_tls and a current ingress controller",
        ));
    }
    match controller {
        IngressController::F5 => checks.extend(f5_warnings(spec)),
        IngressController::IngressNginx => checks.push(none(
            &format!("variables.annotations.filter(k, k.startsWith('{F5}'))"),
            &format!("has no effect with ingress-nginx: use {COMMUNITY}*"),
        )),
    }
    checks
}

fn f5_warnings(spec: &ClusterSpec) -> Vec<Value> {
    let equivalents = Value::from_iter(
        EQUIVALENTS
            .map(|(theirs, ours)| (format!("{COMMUNITY}{theirs}"), format!(" (use {F5}{ours})"))),
    );
    let ignored = format!(
        "variables.annotations.filter(k, k.matches('(^|[.])ingress[.]kubernetes[.]io/|^(haproxy|konghq|projectcontour).*/') && !(k in {}) && !(k.endsWith('ssl-redirect') && k in variables.active))",
        json!(SOURCE_RANGES.map(|it| format!("{COMMUNITY}{it}")))
    );
    let mut checks = vec![
        none(
            &format!("{ignored}.map(k, k + {equivalents}[?k].orValue(''))"),
            "has no effect with F5's NGINX Ingress Controller: replace or remove it",
        ),
        none(
            &format!(
                "variables.annotations.filter(k, k.matches('^nginx[.](org|com)/') && !k.matches('^{F5}({F5_NAMES})$'))"
            ),
            "is not supported here, and may keep the Ingress from being served: correct or remove it",
        ),
        none(
            &literal_paths("[*($]"),
            "is matched literally: use a plain prefix, or set nginx.org/path-regex",
        ),
    ];
    if !spec.edge.apps.passthrough {
        checks.push(check(
            &format!(
                "!('{F5}hsts' in variables.active) || '{F5}hsts-behind-proxy' in variables.active"
            ),
            "nginx.org/hsts has no effect without nginx.org/hsts-behind-proxy: set both",
        ));
    }
    checks
}

/// The hosts that the Ingress `params` has too, so that the controller serves only the older of the two.
fn contested_hosts() -> String {
    let [own, other] = ["object", "params"]
        .map(|it| format!("{it}.metadata.?annotations[?'{MERGEABLE}'].orValue('')"));
    let shares_path =
        "r.?http.?paths.orValue([]).exists(q, variables.paths[0].exists(p, p.?path == q.?path))";
    let competes = format!(
        "params.spec.?rules.orValue([]).exists(r, r.?host.orValue('') == h && ('' in [{own}, {other}] || {own} == {other} && ({own} == 'master' || {shares_path})))"
    );
    format!(
        "variables.hosts.filter(h, params.metadata.name != object.metadata.name && {} && {competes})",
        is_ours("params")
    )
}

/// Refuses a change after which the older of two Ingresses would serve a host without the other's password or allow list.
pub(super) fn lost_protection() -> Value {
    let is_lost = |loser: &str| {
        let value = |of: &str| format!("{of}.metadata.?annotations[?k].orValue('')");
        let (lost, own, other) = (value(loser), value("object"), value("params"));
        format!(
            "{}.exists(k, {} && {own} != {other})",
            json!(PROTECTIONS),
            is_active(&lost),
        )
    };
    // The controller breaks a tie by UID, so either may lose.
    let (own, other) = (
        "string(oldObject.metadata.creationTimestamp)",
        "string(params.metadata.creationTimestamp)",
    );
    let is_exposed = format!(
        "(oldObject == null || {own} >= {other}) && {} || oldObject != null && {own} <= {other} && {}",
        is_lost("object"),
        is_lost("params")
    );
    none(
        &format!("{}.filter(h, {is_exposed})", contested_hosts()),
        "is also in another Ingress, and the older one would serve it without the other's password or allow list: merge them, or use nginx.org/mergeable-ingress-type",
    )
}

/// Warnings that compare an Ingress with each object of a kind, `params`, in its namespace or without one: the kind and its checks.
/// They do not refuse, because a chart that renames an Ingress creates the new one first.
pub(super) fn comparisons() -> [([&'static str; 2], Value); 3] {
    let host = none(
        &contested_hosts(),
        "is also in another Ingress, and only the older one's paths, passwords and allow lists apply: merge them, use nginx.org/mergeable-ingress-type with distinct paths, or use HTTPRoutes with the cluster's `gateway`",
    );
    let backend = check(
        "params.spec.type != 'ExternalName' || !variables.paths.exists(s, s.exists(p, p.backend.service.name == params.metadata.name))",
        "an ExternalName Service cannot be a backend: use a Service whose targetPort is the port of an EndpointSlice with ready: true",
    );
    // The controller's file for an Ingress is NAMESPACE-NAME.conf.
    let name = none(
        "[string(params.metadata.name)].filter(n, size(n) > size(request.namespace) && (request.namespace + '-' + object.metadata.name).startsWith(n + '-'))",
        "is a namespace whose Ingresses can replace this one, because the controller identifies them by NAMESPACE-NAME: rename this one",
    );
    [
        (["networking.k8s.io/v1", "Ingress"], host),
        (["v1", "Service"], backend),
        (["v1", "Namespace"], name),
    ]
}

/// Fails if a list of texts has any, and names them before the message.
fn none(list: &str, message: &str) -> Value {
    json!({"expression": format!("size({list}) == 0"), "messageExpression": format!("{list}.join(', ') + ' ' + {}", json!(message)), "message": message})
}
