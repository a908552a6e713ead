//! NGINX as the edge.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result};
use harness::servers::nginx::temporary_files;

use crate::built::Built;
use crate::contender::{Launch, Place, Setup};
use crate::neighbour::{MAX_RATE, MAX_REQUESTS, NOISY_HOST};
use crate::site::HOST;

/// Writes `nginx.conf`. Responses pass through one buffer of 64 KiB, and never through a file.
pub(crate) fn launch(place: &Place, built: &Built) -> Result<Launch> {
    let configuration = match place.setup {
        Setup::Passthrough(backend) => {
            let module = built.peer_file("usr/lib/nginx/modules/ngx_stream_module.so")?;
            passthrough(place, backend, &module)
        }
        _ => configuration(place),
    };
    let path = place.home.join("nginx.conf");
    fs::write(&path, &configuration).context("nginx.conf")?;
    let mut command = built.peer("nginx")?;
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
        backend,
        certificate,
        key,
        home,
        setup,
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
    let temporary = temporary_files(home);
    let (certificate, key, home) = (certificate.display(), key.display(), home.display());
    format!(
        "\
daemon off;
user root;
worker_processes 1;
worker_rlimit_nofile 20000;
pid {home}/nginx.pid;
error_log stderr error;
events {{ worker_connections 9500; }}
http {{
    access_log off;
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
    upstream workers {{
        server {backend};
        keepalive 256;
        keepalive_requests 1000000000;
        keepalive_timeout 55s;
    }}
    server {{
        listen {http} default_server;
        return 308 https://$host$request_uri;
    }}
    server {{
        listen {https} default_server ssl;
        return 404;
    }}
    server {{
        listen {https} ssl;
        server_name {HOST};
        location / {{
            proxy_pass http://workers;
            proxy_http_version 1.1;
            proxy_set_header Host $http_host;
            proxy_set_header Connection \"\";
            proxy_set_header X-Forwarded-For $remote_addr;
            proxy_set_header X-Forwarded-Proto https;
            proxy_set_header X-Forwarded-Host $host;
            proxy_set_header X-Forwarded-Port 443;
            proxy_set_header Forwarded \"for=$remote_addr;host=$host;proto=https\";
        }}
    }}
{neighbour}}}
"
    )
}

fn passthrough(place: &Place, backend: SocketAddr, module: &Path) -> String {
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
