//! NGINX's configuration, out of the cluster's objects. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::cluster::watch::Objects;
use serde_json::Value;

use crate::flags::Flags;
use crate::settings::Settings;
use crate::{annotations, servers, verdicts};

pub(crate) const PID: &str = "/tmp/nginx.pid";
pub(crate) const CERTIFICATE: &str = "/tmp/default.crt";
pub(crate) const KEY: &str = "/tmp/default.key";

/// What is known of the cluster.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) ingresses: Arc<Objects>,
    pub(crate) services: Arc<Objects>,
    pub(crate) endpoints: Arc<Objects>,
    /// ConfigMaps of the controller's own namespace.
    pub(crate) configs: Arc<Objects>,
    pub(crate) secrets: Arc<Objects>,
}

impl Cluster {
    /// The file and its content, certificate and key, for each host whose Ingress names a TLS secret that exists.
    pub(crate) fn certificates(&self) -> BTreeMap<&str, (String, Vec<u8>)> {
        let mut found = BTreeMap::new();
        for ((namespace, _), ingress) in self.ingresses.iter() {
            for tls in ingress["spec"]["tls"].as_array().into_iter().flatten() {
                let name = tls["secretName"].as_str().unwrap_or_default();
                let Some(secret) = self.secrets.get(&(namespace.clone(), name.to_owned())) else {
                    continue;
                };
                let part = |key: &str| {
                    let pem = STANDARD.decode(secret["data"][key].as_str()?).ok()?;
                    pem.starts_with(b"-----BEGIN").then_some(pem)
                };
                let (Some(certificate), Some(key)) = (part("tls.crt"), part("tls.key")) else {
                    continue;
                };
                let version = secret["metadata"]["resourceVersion"]
                    .as_str()
                    .unwrap_or_default();
                let file = (
                    format!("/tmp/secret-{version}.pem"),
                    [certificate, key].join(&b'\n'),
                );
                let hosts = tls["hosts"].as_array().into_iter().flatten();
                found.extend(hosts.filter_map(Value::as_str).map(|it| (it, file.clone())));
            }
        }
        found
    }

    /// The data of the controller's ConfigMap.
    pub(crate) fn config(&self, flags: &Flags) -> &Value {
        let mut configs = self.configs.iter();
        let own = configs.find(|(key, _)| key.1 == flags.config);
        own.map_or(&Value::Null, |(_, it)| &it["data"])
    }
}

/// A path of a host: as NGINX writes it, and where it leads.
type Locations = BTreeMap<String, Location>;

struct Location {
    upstream: String,
    directives: String,
    is_grpc: bool,
}

/// The whole file. Only F5's controller has a `template`.
pub(crate) fn write(flags: &Flags, template: Option<&str>, cluster: &Cluster) -> String {
    let settings = match template {
        Some(template) => Settings::f5(cluster.config(flags), template),
        None => Settings::ingress_nginx(cluster.config(flags)),
    };
    let mut with_tls = BTreeSet::new();
    let mut hosts: BTreeMap<String, Locations> = BTreeMap::new();
    let mut exact = BTreeSet::new();
    let mut upstreams = BTreeMap::new();
    let mut closed = String::new();
    for (ingress, rejection) in verdicts::of(flags, &cluster.ingresses) {
        if rejection.is_some() {
            continue;
        }
        let [namespace, name] =
            ["namespace", "name"].map(|it| ingress["metadata"][it].as_str().unwrap_or_default());
        let tls = ingress["spec"]["tls"].as_array().into_iter().flatten();
        with_tls.extend(
            tls.filter_map(|it| it["hosts"].as_array())
                .flatten()
                .filter_map(Value::as_str),
        );
        for rule in ingress["spec"]["rules"].as_array().into_iter().flatten() {
            let host = rule["host"].as_str().unwrap_or(servers::DEFAULT);
            if let Some(server) = template
                .filter(|it| host != servers::DEFAULT && annotations::is_closed(ingress, it))
                .and_then(|it| servers::closed(it, host, flags.http_port))
            {
                closed += &server;
                continue;
            }
            for path in rule["http"]["paths"].as_array().into_iter().flatten() {
                let backend = &path["backend"]["service"];
                let Some(service) = backend["name"].as_str().filter(|_| is_plain(host)) else {
                    eprintln!(
                        "ingress: {namespace}/{name}: a rule without a Service, or for a strange host"
                    );
                    continue;
                };
                // No name in Kubernetes has a low line, so that no two of these are alike.
                let upstream = format!("{namespace}_{service}_{}", port_name(&backend["port"]));
                upstreams.insert(
                    upstream.clone(),
                    endpoints(cluster, namespace, service, &backend["port"]),
                );
                let locations = hosts.entry(host.to_owned()).or_default();
                for location in locations_of(path, template) {
                    // An `Exact` path wins over a prefix. Otherwise the oldest Ingress has it.
                    if path["pathType"] == "Exact"
                        && exact.insert((host.to_owned(), location.clone()))
                    {
                        locations.remove(&location);
                    }
                    locations.entry(location).or_insert_with(|| Location {
                        upstream: upstream.clone(),
                        directives: template
                            .map(|it| annotations::directives(ingress, it, cluster))
                            .unwrap_or_default(),
                        is_grpc: annotations::is_grpc(ingress, service, cluster.config(flags)),
                    });
                }
            }
        }
    }
    let mut text = head(&settings);
    for (name, endpoints) in &upstreams {
        if !endpoints.is_empty() {
            let _ = write!(text, "upstream {name} {{ {} ", settings.upstream);
            for endpoint in endpoints {
                let _ = write!(text, "server {endpoint} {}; ", settings.server);
            }
            text.push_str("}\n");
        }
    }
    text += &closed;
    // Whatever no rule names.
    hosts.entry(servers::DEFAULT.to_owned()).or_default();
    let certificates = cluster.certificates();
    for (host, locations) in &hosts {
        let is_default = host == servers::DEFAULT;
        let default = if is_default { " default_server" } else { "" };
        let _ = write!(text, "server {{ server_name {host};");
        let is_grpc_only =
            with_tls.contains(host.as_str()) && locations.values().all(|it| it.is_grpc);
        if !(is_grpc_only && template.is_some_and(|it| it.contains("GRPCOnly"))) {
            let _ = write!(text, " listen {}{default};", flags.http_port);
        }
        let listen = format!("{}{default}", flags.https_port);
        let needs_tls = is_default || with_tls.contains(host.as_str());
        let file = certificates.get(host.as_str()).map(|it| &*it.0);
        let https = servers::https(flags.is_f5, &listen, needs_tls, file);
        let _ = writeln!(text, " {https}");
        if with_tls.contains(host.as_str()) {
            text.push_str(settings.tls);
            text.extend((cluster.config(flags)["http2"] == "true").then_some("http2 on;"));
        }
        let snippets = template.map_or_else(
            || settings.host.clone(),
            |it| servers::f5_snippets(it, &settings.host, host, !locations.is_empty()),
        );
        let _ = writeln!(text, "{snippets}");
        if is_default {
            text.push_str("  location = /healthz { access_log off; return 200; }\n");
        }
        for (
            location,
            Location {
                upstream,
                directives,
                is_grpc,
            },
        ) in locations
        {
            let reachable = upstreams.get(upstream).is_some_and(|it| !it.is_empty());
            let action = if reachable && *is_grpc {
                format!(
                    "{}grpc_pass grpc://{upstream};",
                    annotations::grpc_directives(template.unwrap_or_default())
                )
            } else if reachable {
                format!("proxy_pass http://{upstream};")
            } else {
                "return 503;".to_owned()
            };
            let _ = writeln!(text, "  location {location} {{ {directives}{action} }}");
        }
        if !locations.contains_key("/") {
            text.push_str("  location / { return 404; }\n");
        }
        text.push_str("}\n");
    }
    let _ = writeln!(text, "}}\nstream {{\n{}\n}}", settings.stream);
    text
}

fn head(Settings { main, http, .. }: &Settings) -> String {
    format!(
        "load_module /usr/lib/nginx/modules/ngx_stream_module.so;\n\
         daemon off; pid {PID}; error_log stderr warn; worker_processes 1;\n\
         {main}\n\
         http {{ server_tokens off;\n\
         client_body_temp_path /tmp/body; proxy_temp_path /tmp/proxy; fastcgi_temp_path /tmp/fastcgi;\n\
         uwsgi_temp_path /tmp/uwsgi; scgi_temp_path /tmp/scgi;\n\
         proxy_http_version 1.1;\n{http}"
    )
}

/// A host name, or one with a star in front: the API server has checked it, but it ends up in a file with a syntax.
fn is_plain(host: &str) -> bool {
    host.bytes()
        .all(|it| it.is_ascii_alphanumeric() || b"._-*".contains(&it))
}

/// `Exact` is one, `Prefix` is a path and everything below it. F5's controller treats the other types alike, and
/// its own template matches any path that starts the same.
fn locations_of(path: &Value, template: Option<&str>) -> Vec<String> {
    let text = path["path"].as_str().unwrap_or("/");
    let quoted = text.replace('\\', "\\\\").replace('"', "\\\"");
    let whole = quoted.trim_end_matches('/');
    let has_segments =
        template.map_or(path["pathType"] == "Prefix", |it| it.contains("{{$match}}"));
    match path["pathType"].as_str() {
        Some("Exact") => vec![format!("= \"{quoted}\"")],
        _ if whole.is_empty() => vec!["/".to_owned()],
        _ if has_segments => vec![format!("= \"{whole}\""), format!("\"{whole}/\"")],
        _ => vec![format!("\"{quoted}\"")],
    }
}

fn port_name(port: &Value) -> String {
    let name = port["name"].as_str().map(str::to_owned);
    name.unwrap_or_else(|| port["number"].to_string())
}

/// Addresses of the pods behind a port of a Service. A port of Endpoints has the name of the Service's, which may be none.
fn endpoints(cluster: &Cluster, namespace: &str, service: &str, port: &Value) -> Vec<String> {
    let key = (namespace.to_owned(), service.to_owned());
    let ports = cluster
        .services
        .get(&key)
        .and_then(|it| it["spec"]["ports"].as_array());
    let wanted = ports.into_iter().flatten().find(|it| {
        let by_name = port["name"].is_string() && it["name"] == port["name"];
        by_name || port["number"].is_u64() && it["port"] == port["number"]
    });
    let Some(wanted) = wanted else {
        return Vec::new();
    };
    let subsets = cluster
        .endpoints
        .get(&key)
        .and_then(|it| it["subsets"].as_array());
    let mut found = Vec::new();
    for subset in subsets.into_iter().flatten() {
        let ports = subset["ports"].as_array().into_iter().flatten();
        for port in ports.filter(|it| it["name"] == wanted["name"]) {
            for address in subset["addresses"].as_array().into_iter().flatten() {
                found.extend(
                    address["ip"]
                        .as_str()
                        .map(|ip| format!("{ip}:{}", port["port"])),
                );
            }
        }
    }
    found.sort();
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn cluster(ingress: Value) -> Cluster {
        let key = |name: &str| ("shop".to_owned(), name.to_owned());
        let service = json!({"spec": {"ports": [{"port": 80}, {"name": "admin", "port": 81}]}});
        let subsets = json!({"subsets": [{
            "addresses": [{"ip": "10.244.2.9"}, {"ip": "10.244.1.2"}],
            "ports": [{"port": 8080}, {"name": "admin", "port": 9090}],
        }]});
        Cluster {
            ingresses: Arc::new([(key("web"), ingress)].into()),
            services: Arc::new([(key("web"), service)].into()),
            endpoints: Arc::new([(key("web"), subsets)].into()),
            configs: Arc::default(),
            secrets: Arc::default(),
        }
    }

    fn ingress(class: Option<&str>, service: &str) -> Value {
        let backend = json!({"service": {"name": service, "port": {"number": 80}}});
        let path = json!({"path": "/shop", "pathType": "Prefix", "backend": backend});
        json!({"metadata": {"namespace": "shop"}, "spec": {
            "ingressClassName": class,
            "rules": [{"host": "a.example.org", "http": {"paths": [path]}}],
        }})
    }

    fn written(arguments: &str, ingress: Value) -> String {
        let flags = Flags::parse("--", arguments.split_whitespace().map(str::to_owned)).unwrap();
        write(&flags, None, &cluster(ingress))
    }

    #[test]
    fn a_rule_leads_to_the_pods_behind_the_port_of_its_service() {
        let text = written("--http-port=8080", ingress(Some("nginx"), "web"));
        for part in [
            "upstream shop_web_80 { keepalive 320; server 10.244.1.2:8080 max_fails=0; server 10.244.2.9:8080 max_fails=0; }",
            "server { server_name a.example.org; listen 8080;",
            "location \"/shop/\" { proxy_pass http://shop_web_80; }",
            "server { server_name _; listen 8080 default_server;",
        ] {
            assert!(text.contains(part), "{part}:\n{text}");
        }
    }

    #[test]
    fn without_pods_there_is_an_answer_all_the_same() {
        let text = written("", ingress(Some("nginx"), "gone"));
        assert!(
            text.contains("location \"/shop/\" { return 503; }"),
            "{text}"
        );
    }

    #[test]
    fn classes_tell_whose_an_ingress_is() {
        let has =
            |arguments, class| written(arguments, ingress(class, "web")).contains("a.example.org");
        assert!(has("", Some("nginx")) && !has("", Some("other")) && !has("", None));
        assert!(has("--watch-ingress-without-class=true", None));
        assert!(has("--ingress-class=other", Some("other")));
    }
}
