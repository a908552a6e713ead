//! Headless Chromium with one tab, driven through the DevTools protocol.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, anyhow, ensure};
use base64::Engine as _;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::{self, Message, WebSocket};

use crate::folder::Folder;
use crate::hosts::namespace::Namespace;
use crate::process::Process;
use crate::tool::Tool;
use crate::wait;

/// A running browser.
#[derive(Debug)]
pub struct Browser {
    socket: WebSocket<TcpStream>,
    session: Option<Value>,
    last_id: u64,
    events: Vec<Value>,
    process: Process,
    profile: Folder,
}

impl Browser {
    /// Starts it with a window of this size.
    ///
    /// # Errors
    /// If it does not start.
    pub fn start(width: u32, height: u32) -> Result<Self> {
        let no_names = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*";
        Self::launch(None, &[no_names], width, height)
    }

    /// Starts it in a namespace. It resolves only `name`, and accepts any certificate.
    ///
    /// # Errors
    /// If it does not start.
    pub fn visiting(namespace: &Namespace, name: &str, address: IpAddr) -> Result<Self> {
        let names = format!("--host-resolver-rules=MAP {name} {address}, MAP * ~NOTFOUND");
        let flags = [&names, "--ignore-certificate-errors"];
        namespace.run(|| Self::launch(Some(namespace), &flags, 800, 600))
    }

    /// The same with Chromium's own `rules` for names, such as `MAP *.example 127.0.0.1, EXCLUDE 127.*`, and a desktop's window.
    ///
    /// # Errors
    /// If it does not start.
    pub fn resolving(namespace: Option<&Namespace>, rules: &str) -> Result<Self> {
        let names = format!("--host-resolver-rules={rules}, MAP * ~NOTFOUND");
        let launch = || {
            Self::launch(
                namespace,
                &[&names, "--ignore-certificate-errors"],
                1200,
                800,
            )
        };
        match namespace {
            Some(namespace) => namespace.run(launch),
            None => launch(),
        }
    }

    /// Starts it with `name` resolving to `address`, and trusting the key of the certificate in this file, also for HTTP/3.
    ///
    /// # Errors
    /// If it does not start.
    pub fn trusting(name: &str, address: IpAddr, certificate: &Path) -> Result<Self> {
        let flags = [
            format!("--host-resolver-rules=MAP {name} {address}, MAP * ~NOTFOUND"),
            trust_flag(&std::fs::read_to_string(certificate)?)?,
            // QUIC accepts a private CA only for the names in this flag. With a port that is never used, it forces nothing.
            format!("--origin-to-force-quic-on={name}:1"),
        ];
        Self::launch(None, &flags.each_ref().map(String::as_str), 800, 600)
    }

    /// Starts it in a namespace, where it reaches port 443 of `name` only over HTTP/3. It trusts the key that the server has now.
    ///
    /// # Errors
    /// If it does not start, or the server does not respond over TCP.
    pub fn visiting_over_http3(namespace: &Namespace, name: &str, address: IpAddr) -> Result<Self> {
        let server = SocketAddr::new(address, 443).to_string();
        let handshake = Tool::new("openssl")
            .args(["s_client", "-connect", &server, "-servername", name])
            .input("")
            .namespace(Some(namespace))
            .run()?;
        let flags = [
            format!("--host-resolver-rules=MAP {name} {address}, MAP * ~NOTFOUND"),
            trust_flag(&handshake.stdout)?,
            format!("--origin-to-force-quic-on={name}:443"),
        ];
        let flags = flags.each_ref().map(String::as_str);
        namespace.run(|| Self::launch(Some(namespace), &flags, 800, 600))
    }

    fn launch(
        namespace: Option<&Namespace>,
        flags: &[&str],
        width: u32,
        height: u32,
    ) -> Result<Self> {
        let profile = Folder::new("chromium")?;
        let mut command = Command::new("chromium");
        // Tests run as root, where Chromium does not start with its sandbox.
        command
            .args([
                "--headless",
                "--no-sandbox",
                "--no-zygote",
                "--disable-gpu",
                "--hide-scrollbars",
            ])
            .args(["--disable-background-networking", "--no-proxy-server"])
            .args(flags)
            .arg("--remote-debugging-port=0")
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .envs([("HOME", profile.path()), ("TMPDIR", profile.path())]);
        let process = Process::start("chromium", command, namespace, profile.path())?;
        let (port, path) = wait::until("Chromium to listen", 4 * wait::PATIENCE, || {
            let text = std::fs::read_to_string(profile.path().join("DevToolsActivePort")).ok()?;
            let (port, path) = text.split_once('\n')?;
            Some((port.parse::<u16>().ok()?, path.to_owned()))
        })?;
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_read_timeout(Some(4 * wait::PATIENCE))?;
        let (socket, _) = tungstenite::client(format!("ws://127.0.0.1:{port}{path}"), stream)
            .map_err(|error| anyhow!("DevTools handshake: {error}"))?;
        let mut browser = Self {
            socket,
            session: None,
            last_id: 0,
            events: Vec::new(),
            process,
            profile,
        };
        browser.open_tab(json!({"url": "about:blank"}))?;
        browser.resize(width, height)?;
        Ok(browser)
    }

    fn open_tab(&mut self, target: Value) -> Result<()> {
        let tab = self.call("Target.createTarget", target)?;
        let attach = json!({"targetId": tab["targetId"], "flatten": true});
        self.session = Some(self.call("Target.attachToTarget", attach)?["sessionId"].take());
        for domain in ["Runtime", "Log", "Network"] {
            self.call(&format!("{domain}.enable"), json!({}))?;
        }
        Ok(())
    }

    /// Runs `visit` in a private window, which has connections and a cache of its own. Closing it ends its downloads.
    ///
    /// # Errors
    /// If the browser reports an error, or `visit` fails.
    pub fn in_private_window<T>(
        &mut self,
        visit: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let own = self.session.take();
        let context = self.call("Target.createBrowserContext", json!({}))?;
        let id = &context["browserContextId"];
        let downloads = json!({"behavior": "allow", "browserContextId": id, "downloadPath": self.profile.path()});
        self.call("Browser.setDownloadBehavior", downloads)?;
        self.open_tab(json!({"url": "about:blank", "browserContextId": id}))?;
        self.events.clear();
        let result = visit(self);
        self.session = None;
        self.call("Target.disposeBrowserContext", context)?;
        self.session = own;
        result
    }

    /// Calls a method of the protocol.
    ///
    /// # Errors
    /// If the browser reports an error.
    pub fn call(&mut self, method: &str, parameters: Value) -> Result<Value> {
        self.last_id += 1;
        let mut request = json!({"id": self.last_id, "method": method, "params": parameters});
        if let Some(session) = &self.session {
            request["sessionId"] = session.clone();
        }
        self.socket.send(Message::text(request.to_string()))?;
        loop {
            let mut message: Value = serde_json::from_str(self.socket.read()?.to_text()?)?;
            if message["id"] == self.last_id {
                ensure!(message["error"].is_null(), "{method}: {}", message["error"]);
                return Ok(message["result"].take());
            }
            self.events.push(message);
        }
    }

    /// Whether the browser has sent an event of this name.
    #[must_use]
    pub fn has_event(&self, method: &str) -> bool {
        self.events.iter().any(|it| it["method"] == method)
    }

    /// Sets the size of the viewport.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub fn resize(&mut self, width: u32, height: u32) -> Result<()> {
        let size =
            json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.call("Emulation.setDeviceMetricsOverride", size)
            .map(drop)
    }

    /// The value of a JavaScript expression.
    ///
    /// # Errors
    /// If it throws.
    pub fn evaluate(&mut self, expression: &str) -> Result<Value> {
        let parameters =
            json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        let mut result = self.call("Runtime.evaluate", parameters)?;
        ensure!(
            result["exceptionDetails"].is_null(),
            "{expression}: {result}"
        );
        Ok(result["result"]["value"].take())
    }

    /// Waits until the visible text of an element contains `expected`.
    ///
    /// # Errors
    /// With the element's text, if it does not.
    pub fn wait_for_text(&mut self, selector: &str, expected: &str) -> Result<()> {
        let expression = format!("document.querySelector({})?.innerText", json!(selector));
        let mut text = Value::Null;
        wait::until_true(&format!("{expected:?} in {selector}"), || {
            text = self.evaluate(&expression).unwrap_or_default();
            text.as_str().is_some_and(|it| it.contains(expected))
        })
        .with_context(|| format!("it has {text}; errors: {:?}", self.errors()))
    }

    /// Presses a key: a character, `Tab`, `Enter` or `Escape`.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub fn press(&mut self, key: &str) -> Result<()> {
        let (code, text) = match key {
            "Tab" => (9, ""),
            "Escape" => (27, ""),
            "Enter" => (13, "\r"),
            character => (0, character),
        };
        for (kind, text) in [("keyDown", text), ("keyUp", "")] {
            let event =
                json!({"type": kind, "key": key, "windowsVirtualKeyCode": code, "text": text});
            self.call("Input.dispatchKeyEvent", event)?;
        }
        Ok(())
    }

    /// Writes the viewport to a PNG file.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn screenshot(&mut self, file: &Path) -> Result<()> {
        let result = self.call("Page.captureScreenshot", json!({}))?;
        let data = result["data"].as_str().context("no image")?;
        let image = base64::engine::general_purpose::STANDARD.decode(data)?;
        Ok(std::fs::write(file, image)?)
    }

    /// Uncaught exceptions, failed requests and policy violations so far.
    #[must_use]
    pub fn errors(&self) -> Vec<String> {
        let is_error = |event: &&Value| {
            event["method"] == "Runtime.exceptionThrown"
                || event["params"]["entry"]["level"] == "error"
        };
        self.events
            .iter()
            .filter(is_error)
            .map(Value::to_string)
            .collect()
    }

    /// Every URL that the tab has requested.
    pub fn requested(&self) -> impl Iterator<Item = &str> {
        (self.events.iter()).filter_map(|event| event["params"]["request"]["url"].as_str())
    }
}

/// The flag that trusts the key of the first certificate in a text.
fn trust_flag(pem: &str) -> Result<String> {
    let script = "set -o pipefail; openssl x509 -pubkey -noout | openssl pkey -pubin -outform der | openssl dgst -sha256 -binary | base64";
    let digest = Tool::new("bash")
        .args(["-c", script])
        .input(pem)
        .succeed()?;
    Ok(format!(
        "--ignore-certificate-errors-spki-list={}",
        digest.trim()
    ))
}

impl Drop for Browser {
    /// Lets it end its helper processes before its profile is removed.
    fn drop(&mut self) {
        self.session = None;
        let _ = self.call("Browser.close", json!({}));
        let _ = self.process.wait(wait::PATIENCE);
    }
}
