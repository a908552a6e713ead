//! NGINX as the edge.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use harness::bench::peers::Peers;
use harness::servers::nginx::temporary_files;

use crate::contender::{Launch, Place, Setup};
use crate::neighbour::{MAX_RATE, MAX_REQUESTS, NOISY_HOST};
use crate::site::HOST;
use crate::tenants;

/// The fields of the router's access log, as far as NGINX has them.
const LOG_FORMAT: &str = concat!(
    r#"{"time":"$time_iso8601","client":"$remote_addr:$remote_port","protocol":"$server_protocol","#,
    r#""tls":"$ssl_protocol","resumed":"$ssl_session_reused","method":"$request_method","host":"$host","#,
    r#""path":"$request_uri","status":$status,"request_bytes":$request_length,"#,
    r#""response_bytes":$body_bytes_sent,"duration":$request_time,"tenant":"$proxy_host","#,
    r#""upstream":"workers","endpoint":"$upstream_addr","target":"access"}"#,
);

/// Writes `nginx.conf`. Responses pass through one buffer of 64 KiB, and never through a file.
pub(crate) fn launch(place: &Place, peers: &Peers) -> Result<Launch> {
    let configuration = match place.setup {
        Setup::Passthrough => {
            let module = peers.file("usr/lib/nginx/modules/ngx_stream_module.so");
            passthrough(place, &module)
        }
        _ => configuration(place),
    };
    let path = place.home.join("nginx.conf");
    fs::write(&path, &configuration).context("nginx.conf")?;
    let mut command = peers.command("nginx");
    command
        .arg("-p")
        .arg(&place.home)
        .arg("-e")
        .arg("stderr")
        .arg("-c")
        .arg(&path);
    Ok(Launch {
        command,
        configuration,
    })
}

fn configuration(place: &Place) -> String {
    let Place {
        http,
        https,
        certificate,
        key,
        home,
        setup,
        ..
    } = place;
    let neighbour = setup.neighbour().map_or_else(String::new, |backend| {
        format!(
            "    limit_conn_zone $server_name zone=requests:1m;
    limit_req_zone $server_name zone=rate:1m rate={MAX_RATE}r/s;
    upstream noisy {{
        server {backend};
        keepalive 256;
    }}
    server {{
        listen {https} ssl;
        server_name {NOISY_HOST};
        limit_conn requests {MAX_REQUESTS};
        limit_req zone=rate burst={MAX_RATE} nodelay;
        limit_conn_log_level info;
        limit_req_log_level info;
        location / {{
            proxy_pass http://noisy;
            proxy_http_version 1.1;
            proxy_set_header Connection \"\";
        }}
    }}
"
        )
    });
    let tenants: String = setup.tenants().map(|it| tenant(place, it)).collect();
    let log = match &place.access_log {
        Some(file) => format!(
            "log_format json escape=json '{LOG_FORMAT}';
    access_log {} json buffer=64k flush=100ms;",
            file.display()
        ),
        None => "access_log off;".to_owned(),
    };
    let (temporary, connections) = (temporary_files(home), setup.connections());
    let (certificate, key, home) = (certificate.display(), key.display(), home.display());
    format!(
        "\
daemon off;
user root;
worker_processes 1;
worker_rlimit_nofile 20000;
pid {home}/nginx.pid;
error_log stderr error;
events {{ worker_connections {connections}; }}
http {{
    {log}
    server_names_hash_max_size 8192;
    server_names_hash_bucket_size 128;
    http2 on;
    proxy_buffering off;
    proxy_buffer_size 64k;
    proxy_buffers 4 64k;
    http2_chunk_size 16k;
    {temporary}
    keepalive_requests 1000000000;
    keepalive_timeout 600s;
    keepalive_time 24h;
    ssl_certificate {certificate};
    ssl_certificate_key {key};
    ssl_protocols TLSv1.2 TLSv1.3;
    server {{
        listen {http} default_server;
        return 308 https://$host$request_uri;
    }}
    server {{
        listen {https} default_server ssl;
        return 404;
    }}
{tenants}{neighbour}}}
"
    )
}

fn tenant(place: &Place, tenant: u32) -> String {
    let Place { https, backend, .. } = place;
    let (name, host) = (tenants::name(tenant), tenants::host(tenant));
    let quic = match place.setup {
        Setup::Http3 => format!("\n        listen {https} quic reuseport;\n        quic_gso on;"),
        _ => String::new(),
    };
    let pass = match &place.credentials {
        Some(credentials) => {
            let pair = credentials.pair(tenant);
            let (ca, pair) = (credentials.server_ca.display(), pair.display());
            format!(
                "proxy_pass https://{name};
            proxy_ssl_verify on;
            proxy_ssl_trusted_certificate {ca};
            proxy_ssl_server_name on;
            proxy_ssl_name {HOST};
            proxy_ssl_certificate {pair};
            proxy_ssl_certificate_key {pair};"
            )
        }
        None => format!("proxy_pass http://{name};"),
    };
    format!(
        "    upstream {name} {{
        server {backend};
        keepalive 256;
        keepalive_requests 1000000000;
        keepalive_timeout 55s;
    }}
    server {{
        listen {https} ssl;{quic}
        server_name {host};
        location / {{
            {pass}
            proxy_http_version 1.1;
            proxy_set_header Host $host;
            proxy_set_header Connection \"\";
            proxy_set_header X-Forwarded-For $remote_addr;
            proxy_set_header X-Forwarded-Proto https;
            proxy_set_header X-Forwarded-Host $host;
            proxy_set_header X-Forwarded-Port 443;
            proxy_set_header Forwarded \"for=$remote_addr;host=$host;proto=https\";
        }}
    }}
"
    )
}

fn passthrough(place: &Place, module: &Path) -> String {
    let backend = place.backend;
    let (https, home, module) = (place.https, place.home.display(), module.display());
    format!(
        "\
load_module {module};
daemon off;
user root;
worker_processes 1;
pid {home}/nginx.pid;
error_log stderr error;
events {{ }}
stream {{
    map $ssl_preread_server_name $backend {{ {HOST} workers; }}
    upstream workers {{ server {backend}; }}
    server {{
        listen {https};
        ssl_preread on;
        proxy_buffer_size 64k;
        proxy_pass $backend;
    }}
}}
"
    )
}
