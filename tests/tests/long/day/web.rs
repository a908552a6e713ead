//! Clients of the tenants' application. None repeats a failed request.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::clients::any::body;
use harness::clients::browser::Browser;
use harness::clients::http1::{Connection, TlsClient};
use harness::clients::http2::H2Connection;
use harness::clients::http3::{H3Connection, Quic, is_unsent};
use harness::clients::websocket;
use harness::cluster::wait;
use harness::tool::Tool;
use http_body_util::BodyExt as _;
use serde_json::json;
use tokio::time::timeout;

use super::visitor::Visitor;

/// Visitors who open the gallery at the same moment.
pub(super) const CROWD: usize = 24;
const IMAGES: usize = 60;
const IMAGE_BYTES: usize = 150_000;
const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(120);

/// Chromium loads the gallery.
pub(super) fn browse(visitor: &mut Visitor) -> Result<()> {
    const RESPONSES: &str = "performance.getEntries().filter(it => 'responseStatus' in it)
        .map(it => [it.name.slice(origin.length), it.responseStatus, it.encodedBodySize])";
    let name = visitor.shop.host_name.clone();
    let mut browser = Browser::visiting(&visitor.namespace, &name, visitor.router.ip())?;
    while visitor.stays_after(SECOND) {
        let page = format!("/gallery/{IMAGES}/{IMAGE_BYTES}?{}", visitor.id());
        load_page(&mut browser, &format!("https://{name}{page}"))?;
        let mut responses: Vec<(String, u16, usize)> =
            serde_json::from_value(browser.evaluate(RESPONSES)?)?;
        responses.retain(|(path, status, bytes)| {
            *status == 200 && (*path == page || *bytes == IMAGE_BYTES)
        });
        if responses.len() <= IMAGES {
            visitor.failed(1 + IMAGES - responses.len(), "broken image");
            eprintln!("Chromium's last error: {:?}", browser.errors().last());
        }
        for (path, status, bytes) in responses {
            visitor.served(&path, status, 0, bytes);
        }
    }
    Ok(())
}

/// Navigates to `url`, and waits until the page and its images have loaded.
pub(super) fn load_page(browser: &mut Browser, url: &str) -> Result<()> {
    let navigation = browser.call("Page.navigate", json!({"url": url}))?;
    let error = &navigation["errorText"];
    ensure!(error.is_null(), "{error}");
    let is_loaded = format!("document.URL == '{url}' && document.readyState == 'complete'");
    wait::until_true("the page to load", || {
        browser.evaluate(&is_loaded).is_ok_and(|it| it == true)
    })
}

/// h2load requests the gallery's images as so many browsers would, with Chromium's windows rounded up.
pub(super) fn crowd(visitor: &mut Visitor) -> Result<()> {
    let (path, requests) = (
        format!("/image/{IMAGE_BYTES}?{}", visitor.id()),
        CROWD * IMAGES,
    );
    let flags = format!(
        "-c{CROWD} -m{IMAGES} -n{requests} -w23 -W24 -N60 --connect-to={}",
        visitor.router
    );
    let report = Tool::new("h2load")
        .args(flags.split(' '))
        .args([format!("https://{}{path}", visitor.shop.host_name)])
        .namespace(Some(&visitor.namespace))
        .succeed()?;
    let count = report
        .split(", ")
        .find_map(|it| it.strip_suffix(" succeeded"));
    let succeeded: usize = count.context("h2load printed no result")?.parse()?;
    if succeeded < requests {
        visitor.failed(requests - succeeded, "broken image");
    }
    for _ in 0..succeeded {
        visitor.served(&path, 200, 0, IMAGE_BYTES);
    }
    std::thread::sleep(2 * SECOND);
    Ok(())
}

/// Small POSTs on one connection, until the router announces its end.
pub(super) fn post(visitor: &mut Visitor) -> Result<()> {
    let mut connection = connect(visitor)?;
    while visitor.stays_after(SECOND / 20) {
        let (id, name) = (visitor.id(), &visitor.shop.host_name);
        let path = format!("/hash?{id}");
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: {name}\r\nContent-Length: {}\r\n\r\n{id}",
            id.len()
        );
        let response = connection.exchange(request)?;
        ensure!(response.status == 200, "status {}", response.status);
        ensure!(response.text() == hash(&id), "wrong body");
        visitor.served(&path, 200, id.len(), response.body.len());
        if response.closes() {
            break;
        }
    }
    Ok(())
}

/// Uploads and downloads on one HTTP/3 connection, until the router announces its end.
pub(super) fn http3(visitor: &mut Visitor) -> Result<()> {
    let (tls, name) = (
        TlsClient::with_ca_file(&visitor.ca, &["h3"])?,
        visitor.shop.host_name.clone(),
    );
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut connection =
            H3Connection::new(Quic::connect(&tls, visitor.router, &name, 1 << 20).await?).await?;
        while visitor.stays_after(Duration::ZERO) {
            let id = visitor.id();
            let file = id.repeat(5_000);
            for (method, path, sent, expected) in [
                ("POST", "/hash", &*file, &hash(&file)),
                ("GET", "/repeat/5000", "", &file),
            ] {
                let path = format!("{path}?{id}");
                let request = http::Request::builder()
                    .method(method)
                    .uri(format!("https://{name}{path}"));
                let response = match timeout(
                    TIMEOUT,
                    connection.send(request.body(body(sent.to_owned()))?),
                )
                .await?
                {
                    Err(error) if is_unsent(&error) => return Ok(()),
                    response => response?,
                };
                ensure!(response.status() == 200, "status {}", response.status());
                let received = timeout(TIMEOUT, response.into_body().collect())
                    .await??
                    .to_bytes();
                ensure!(received == *expected, "wrong body");
                visitor.served(&path, 200, sent.len(), received.len());
            }
        }
        Ok(())
    })
}

pub(super) fn upload(visitor: &mut Visitor) -> Result<()> {
    let id = visitor.id();
    let file = id.repeat(500_000 / id.len());
    curl(
        visitor,
        &["--data-binary", "@-"],
        &format!("/hash?{id}"),
        &file,
        (200, &hash(&file)),
    )
}

pub(super) fn download(visitor: &mut Visitor) -> Result<()> {
    fetch_file(visitor, "--http1.1", 8_000_000)
}

pub(super) fn download_h2(visitor: &mut Visitor) -> Result<()> {
    fetch_file(visitor, "--http2", 500_000)
}

fn fetch_file(visitor: &mut Visitor, version: &str, bytes: usize) -> Result<()> {
    let id = visitor.id();
    let count = bytes / id.len();
    curl(
        visitor,
        &[version],
        &format!("/repeat/{count}?{id}"),
        "",
        (200, &id.repeat(count)),
    )
}

/// A response that outlasts a replaced pod's `preStop` hook. Its connection then leads to an NGINX worker that knows only that pod.
pub(super) fn events(visitor: &mut Visitor) -> Result<()> {
    const SECONDS: usize = 18;
    let path = format!("/events/{SECONDS}?{}", visitor.id());
    curl(
        visitor,
        &[],
        &path,
        "",
        (200, &"data: tick\n\n".repeat(SECONDS)),
    )
}

/// The next client does not inherit a login.
pub(super) fn log_in(visitor: &mut Visitor) -> Result<()> {
    for (header, status) in [
        ("Authorization: Negotiate dGVzdA==", 200),
        ("Authorization:", 401),
    ] {
        std::thread::sleep(SECOND);
        let path = format!("/chat/account?{}", visitor.id());
        curl(
            visitor,
            &["--http1.1", "--header", header],
            &path,
            "",
            (status, ""),
        )?;
    }
    Ok(())
}

/// One WebSocket for the whole day.
pub(super) fn websocket(visitor: &mut Visitor) -> Result<()> {
    let path = format!("/chat/socket?{}", visitor.id());
    let url = format!("wss://{}{path}", visitor.shop.host_name);
    let mut socket = websocket::Client::open(&url, connect(visitor)?)?;
    while visitor.stays_after(SECOND) {
        socket.echo(&visitor.id())?;
        visitor.succeeded();
    }
    socket.close()?;
    visitor.served(&path, 101, 0, 0);
    Ok(())
}

/// A WebSocket that reconnects when a replaced ingress pod closes it.
pub(super) fn reconnecting_websocket(visitor: &mut Visitor) -> Result<()> {
    let path = format!("/chat/socket?{}", visitor.id());
    let url = format!("wss://{}{path}", visitor.shop.host_name);
    let mut socket = websocket::Client::open(&url, connect(visitor)?)?;
    while visitor.stays_after(SECOND) && socket.echo(&visitor.id()).is_ok() {
        visitor.succeeded();
    }
    Ok(())
}

/// One bidirectional stream for the whole day.
pub(super) fn grpc_stream(visitor: &mut Visitor) -> Result<()> {
    grpc(visitor, "chat", |visitor| {
        visitor.succeeded();
        visitor.stays_after(SECOND)
    })
}

pub(super) fn grpc_call(visitor: &mut Visitor) -> Result<()> {
    grpc(visitor, "shop", |_| false)
}

/// Sends messages and reads their echoes for as long as `continues` says.
fn grpc(visitor: &mut Visitor, service: &str, continues: fn(&mut Visitor) -> bool) -> Result<()> {
    /// Five bytes of framing, and a string in field 1.
    const MESSAGE: &[u8] = b"\0\0\0\0\x07\x0a\x05hello";
    let (path, name) = (
        format!("/grpc.{service}/Echo"),
        visitor.shop.host_name.clone(),
    );
    let tls = TlsClient::with_ca_file(&visitor.ca, &["h2"])?;
    let request = http::Request::post(format!("https://{name}{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let connection = H2Connection::open(&tls, visitor.router, &name).await?;
        let (response, mut sender) = connection
            .requests
            .ready()
            .await?
            .send_request(request, false)?;
        sender.send_data(MESSAGE.into(), false)?;
        let (head, mut body) = timeout(TIMEOUT, response).await??.into_parts();
        ensure!(head.status == 200, "status {}", head.status);
        let (mut sent, mut received) = (1, Vec::new());
        let mut is_sending = true;
        while let Some(data) = timeout(TIMEOUT, body.data()).await?.transpose()? {
            body.flow_control().release_capacity(data.len())?;
            received.extend(data);
            if is_sending && received.len() == sent * MESSAGE.len() {
                is_sending = continues(visitor);
                sent += usize::from(is_sending);
                let next = if is_sending { MESSAGE } else { b"" };
                sender.send_data(next.into(), !is_sending)?;
            }
        }
        let trailers = body.trailers().await?.unwrap_or(head.headers);
        ensure!(
            trailers.get("grpc-status").is_some_and(|it| it == "0"),
            "{trailers:?}"
        );
        ensure!(received == MESSAGE.repeat(sent), "wrong messages");
        visitor.served(&path, 200, received.len(), received.len());
        Ok(())
    })
}

fn connect(visitor: &Visitor) -> Result<Connection> {
    let tls = TlsClient::with_ca_file(&visitor.ca, &["http/1.1"])?;
    tls.connect_within(visitor.router, &visitor.shop.host_name, TIMEOUT)
}

/// Sends one request, and expects this status and body.
fn curl(
    visitor: &mut Visitor,
    flags: &[&str],
    path: &str,
    input: &str,
    (status, body): (u16, &str),
) -> Result<()> {
    let output = Tool::new("curl")
        .args([
            "-sS",
            "--write-out",
            "%{stderr}status %{http_code}",
            "--cacert",
        ])
        .args([&visitor.ca])
        .args(["--connect-to", &format!("::{}", visitor.router)])
        .args(flags)
        .args([format!("https://{}{path}", visitor.shop.host_name)])
        .input(input)
        .namespace(Some(&visitor.namespace))
        .run()?;
    ensure!(
        output.stderr == format!("status {status}"),
        "{:?}, expected {status}",
        output.stderr
    );
    ensure!(output.stdout == body, "wrong body");
    visitor.served(path, status, input.len(), body.len());
    Ok(())
}

fn hash(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_string()
}
