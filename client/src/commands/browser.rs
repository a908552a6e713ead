//! Logs in at the operator's OIDC provider. The console's `/callback` passes the code to a port on this machine (RFC 8252),
//! or shows it.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use reqwest::{Method, Url};
use tenant_api::{Authorization, AuthorizationRequest, CodeLogin, NewSession};

use crate::api::Api;
use crate::output::progress;
use crate::prompt;

const MAX_HEAD_BYTES: u64 = 64 * 1024;
/// A browser may open a connection that it never uses.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn log_in(api: &Api, is_manual: bool) -> Result<NewSession> {
    let listener = (!is_manual).then(|| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
    let listener = listener
        .transpose()
        .context("cannot listen on 127.0.0.1: use --no-browser")?;
    let port = listener
        .as_ref()
        .map_or(Ok(0), |it| it.local_addr().map(|it| it.port()))?;
    let code_verifier = random();
    let request = AuthorizationRequest {
        code_challenge: URL_SAFE_NO_PAD.encode(digest(&SHA256, code_verifier.as_bytes())),
        state: format!("cli.{port}.{}", random()),
    };
    let Authorization { url } = api.send(Method::POST, &["login", "oidc"], &request)?;
    let url = Url::parse(&url)?;
    ensure!(
        url.scheme() == "https",
        "the login page {url} does not use HTTPS"
    );
    progress(&format!("Log in at {url}"));
    let code = match listener {
        Some(listener) => {
            open(&url);
            progress(
                "Waiting for the browser. If it is on another machine, press Ctrl-C and use --no-browser.",
            );
            receive(&listener, &request.state)?
        }
        None => prompt::line("Code: ")?,
    };
    api.send(
        Method::POST,
        &["login", "code"],
        &CodeLogin {
            code,
            code_verifier,
        },
    )
}

fn random() -> String {
    let mut bytes = [0; 32];
    aws_lc_rs::rand::fill(&mut bytes).expect("AWS-LC aborts if it has no random numbers");
    URL_SAFE_NO_PAD.encode(bytes)
}

/// If this fails, the user has the address.
fn open(url: &Url) {
    let opener: &[&str] = match std::env::consts::OS {
        "macos" => &["open"],
        "windows" => &["rundll32", "url.dll,FileProtocolHandler"],
        _ => &["xdg-open"],
    };
    let mut command = Command::new(opener[0]);
    command.args(&opener[1..]).arg(url.as_str());
    let _ = command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
}

/// Waits for the request that has this login's state.
fn receive(listener: &TcpListener, state: &str) -> Result<String> {
    loop {
        let (mut stream, _) = listener.accept()?;
        let Some(url) = target(&stream) else { continue };
        let field = |name: &str| {
            url.query_pairs()
                .find(|it| it.0 == name)
                .map(|it| it.1.into_owned())
        };
        if field("state").as_deref() != Some(state) {
            continue;
        }
        let text = "Return to your terminal. You can close this tab.";
        let length = text.len();
        let _ = write!(
            stream,
            "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{text}"
        );
        match field("code") {
            Some(code) => return Ok(code),
            None => bail!(
                "the provider refused the login: {}",
                field("error_description")
                    .or(field("error"))
                    .unwrap_or_default()
            ),
        }
    }
}

/// Reads a whole request head, since closing a connection with unread data resets it.
fn target(stream: &TcpStream) -> Option<Url> {
    stream.set_read_timeout(Some(READ_TIMEOUT)).ok()?;
    let lines = BufReader::new(stream.take(MAX_HEAD_BYTES))
        .lines()
        .map_while(Result::ok);
    let head = Vec::from_iter(lines.take_while(|it| !it.is_empty()));
    Url::parse(&format!(
        "http://127.0.0.1{}",
        head.first()?.split(' ').nth(1)?
    ))
    .ok()
}
