//! What the ConfigMap and F5's template make of NGINX's directives. Absent keys have the real controllers' defaults. Pure.

use serde_json::Value;

/// The parts of the configuration that do not depend on Ingress objects.
pub(crate) struct Settings {
    /// For the main context.
    pub(crate) main: String,
    /// For the `http` block.
    pub(crate) http: String,
    /// For the `stream` block.
    pub(crate) stream: String,
    /// For each `server` block.
    pub(crate) host: String,
    /// For each `upstream` block.
    pub(crate) upstream: String,
    /// For each server of an upstream.
    pub(crate) server: String,
    /// For the `server` block of a host with `tls:`.
    pub(crate) tls: &'static str,
}

/// Redirects to HTTPS by NGINX's own connection, which is plain HTTP without mutual TLS.
const REDIRECT: &str = "if ($scheme = http) { return 301 https://$host$request_uri; }";

impl Settings {
    /// Of F5's controller, 5.5.
    pub(crate) fn f5(data: &Value, template: &str) -> Self {
        let get = |key: &str, default| data[key].as_str().unwrap_or(default);
        let mut http = directives(
            data,
            "",
            &[
                ("client_max_body_size", "client-max-body-size", "1m"),
                ("proxy_buffer_size", "proxy-buffer-size", "4k"),
                ("proxy_buffers", "proxy-buffers", "8 4k"),
                ("keepalive_requests", "keepalive-requests", "1000"),
                ("proxy_connect_timeout", "proxy-connect-timeout", "60s"),
                ("proxy_read_timeout", "proxy-read-timeout", "60s"),
                ("proxy_send_timeout", "proxy-send-timeout", "60s"),
            ],
        );
        let scheme = if get("redirect-to-https", "false") == "true" {
            "https"
        } else {
            "$scheme"
        };
        let buffering = switch(get("proxy-buffering", "true"));
        http += &format!(
            "map $http_upgrade $connection_upgrade {{ default upgrade; '' close; }}\n\
             proxy_buffering {buffering}; proxy_set_header X-Forwarded-Proto {scheme};\n{}\naccess_log /dev/stdout;\n",
            get("http-snippets", "")
        );
        // The original fails if the snippets have it too, as they do in the bundles of earlier releases.
        if get("http2", "false") == "true" && !http.contains("http2 on;") {
            http += "http2 on;\n";
        }
        // What precedes the image's own template is for closed Ingresses.
        let own = template
            .split_once("{{else}}\n")
            .map_or(template, |it| it.1);
        for line in own.lines() {
            let line = line.strip_prefix("{{if true}}").unwrap_or(line);
            if !line.starts_with("{{") {
                http += &format!("{line}\n");
            }
        }
        if let Some(header) = data["real-ip-header"].as_str() {
            http += &real_ip(
                header,
                get("set-real-ip-from", ""),
                get("real-ip-recursive", "false"),
            );
        }
        let keepalive = data["keepalive"].as_str();
        Self {
            main: workers(
                get("worker-connections", "1024"),
                get("worker-shutdown-timeout", "0"),
            ),
            http,
            stream: format!("{}\nmap_hash_max_size 2048;", get("stream-snippets", "")),
            host: get("server-snippets", "").to_owned(),
            // Without a method, it takes turns. The original's default is `random two least_conn`.
            upstream: (data["lb-method"]
                .as_str()
                .map(|it| format!("{it};"))
                .into_iter())
            .chain(keepalive.map(|it| format!("keepalive {it};")))
            .collect(),
            server: format!(
                "max_fails={} fail_timeout={}",
                get("max-fails", "1"),
                get("fail-timeout", "10s")
            ),
            tls: if get("ssl-redirect", "true") == "true" {
                REDIRECT
            } else {
                ""
            },
        }
    }

    /// Of ingress-nginx, 1.15.
    pub(crate) fn ingress_nginx(data: &Value) -> Self {
        let get = |key: &str, default| data[key].as_str().unwrap_or(default);
        let mut http = directives(
            data,
            "",
            &[
                ("client_max_body_size", "proxy-body-size", "1m"),
                ("proxy_buffer_size", "proxy-buffer-size", "4k"),
                ("keepalive_requests", "keep-alive-requests", "1000"),
                ("proxy_buffering", "proxy-buffering", "off"),
                ("proxy_request_buffering", "proxy-request-buffering", "on"),
                (
                    "large_client_header_buffers",
                    "large-client-header-buffers",
                    "4 8k",
                ),
            ],
        );
        http += &directives(
            data,
            "s",
            &[
                ("proxy_connect_timeout", "proxy-connect-timeout", "5"),
                ("proxy_read_timeout", "proxy-read-timeout", "60"),
                ("proxy_send_timeout", "proxy-send-timeout", "60"),
            ],
        );
        http += "ssl_protocols TLSv1.2 TLSv1.3; ssl_session_cache shared:SSL:10m; ssl_session_tickets off;\n";
        let parameters = get("access-log-params", "");
        http += &format!("access_log /dev/stdout combined {parameters};\n");
        if get("hsts", "true") == "true" {
            http += "map $scheme $hsts { https 'max-age=31536000; includeSubDomains'; }\n\
                     add_header Strict-Transport-Security $hsts always;\n";
        }
        let trusts_router = get("use-forwarded-headers", "false") == "true";
        if trusts_router {
            http += &real_ip(
                "X-Forwarded-For",
                get("proxy-real-ip-cidr", "0.0.0.0/0"),
                "true",
            );
        }
        // It believes these from any source: `proxy-real-ip-cidr` applies only to the client's address.
        let [scheme, port, host] = match trusts_router {
            true => [
                "$http_x_forwarded_proto",
                "$http_x_forwarded_port",
                "$http_x_forwarded_host",
            ],
            false => ["$scheme", "$server_port", "$http_host"],
        };
        http += &format!(
            "proxy_buffers 4 {}; underscores_in_headers {}; proxy_next_upstream_tries 3;\n\
             map $http_upgrade $connection_upgrade {{ default upgrade; '' ''; }}\n\
             proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $connection_upgrade;\n\
             proxy_set_header Host $http_host; proxy_set_header X-Forwarded-Host {host};\n\
             proxy_set_header X-Forwarded-Proto {scheme}; proxy_set_header X-Forwarded-Port {port};\n\
             proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Real-IP $remote_addr;\n{}\n",
            get("proxy-buffer-size", "4k"),
            switch(get("enable-underscores-in-headers", "false")),
            get("http-snippet", ""),
        );
        Self {
            main: workers(
                get("max-worker-connections", "16384"),
                get("worker-shutdown-timeout", "240s"),
            ),
            http,
            stream: get("stream-snippet", "").to_owned(),
            host: get("server-snippet", "").to_owned(),
            upstream: "keepalive 320;".to_owned(),
            server: "max_fails=0".to_owned(),
            tls: if trusts_router { "" } else { REDIRECT },
        }
    }
}

/// Each row is a directive, its key and its default.
fn directives(data: &Value, unit: &str, rows: &[(&str, &str, &str)]) -> String {
    let line = |(directive, key, default): &(&str, &str, &str)| {
        format!(
            "{directive} {}{unit};\n",
            data[key].as_str().unwrap_or(default)
        )
    };
    rows.iter().map(line).collect()
}

fn workers(connections: &str, shutdown_timeout: &str) -> String {
    format!(
        "worker_shutdown_timeout {shutdown_timeout}; events {{ worker_connections {connections}; }}"
    )
}

fn real_ip(header: &str, sources: &str, recursive: &str) -> String {
    let mut text = format!(
        "real_ip_header {header}; real_ip_recursive {};\n",
        switch(recursive)
    );
    for source in sources.split_terminator(',') {
        text += &format!("set_real_ip_from {source};\n");
    }
    text
}

fn switch(value: &str) -> &'static str {
    if value == "true" { "on" } else { "off" }
}
