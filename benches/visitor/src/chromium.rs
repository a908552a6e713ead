//! What a page in Chromium waits for.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::clients::browser::Browser;
use harness::edge::HOST;
use serde_json::json;

use crate::browser::Protocol;
use crate::resource::Resource;
use crate::site::{Contender, Site};

/// How long the download has run when the page calls its API. The server's buffers are full by then.
pub(crate) const HEAD_START: Duration = Duration::from_millis(1500);

/// One browser for each contender, started at its first use.
#[derive(Default)]
pub(crate) struct Chromiums(HashMap<Contender, Browser>);

impl Chromiums {
    /// Milliseconds for a `fetch` after a click on a download link. Chromium requests that link with the highest priority.
    pub(crate) fn call_beside_download(
        &mut self,
        site: &Site,
        contender: Contender,
    ) -> Result<f64> {
        let (path, bytes) = (Resource::Image.file_name(), Resource::Image.bytes());
        let click = format!(
            "document.links[0].click(); await new Promise(resolve => setTimeout(resolve, {}))",
            HEAD_START.as_millis()
        );
        let call = format!("(await (await fetch('/{path}')).arrayBuffer()).byteLength == {bytes}");
        self.visit(site, contender, |browser| {
            let milliseconds = time(browser, &click, &call)?;
            ensure!(
                browser.has_event("Page.downloadProgress"),
                "the download has not started"
            );
            Ok(milliseconds)
        })
    }

    /// Milliseconds until the application has stored a file that the page sends.
    pub(crate) fn upload(
        &mut self,
        site: &Site,
        contender: Contender,
        resource: Resource,
    ) -> Result<f64> {
        let prepare = format!(
            "const body = new Blob([new Uint8Array({})])",
            resource.bytes()
        );
        let send = "(await fetch('/upload', {method: 'PUT', body})).ok";
        self.visit(site, contender, |browser| time(browser, &prepare, send))
    }

    /// Loads the page on a new connection.
    fn visit(
        &mut self,
        site: &Site,
        contender: Contender,
        action: impl FnOnce(&mut Browser) -> Result<f64>,
    ) -> Result<f64> {
        let (start, protocol): (fn(_, _, _) -> _, _) = match contender.protocol {
            Protocol::Http2 => (Browser::visiting, "h2"),
            Protocol::Http3 => (Browser::visiting_over_http3, "h3"),
        };
        let browser = match self.0.entry(contender) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(start(
                site.visitor(),
                HOST,
                site.address(contender.server).ip(),
            )?),
        };
        browser.in_private_window(|browser| {
            browser.call("Page.enable", json!({}))?;
            browser.call("Page.navigate", json!({"url": format!("https://{HOST}/")}))?;
            browser.wait_for_text("a", "Download")?;
            let used = browser
                .evaluate("performance.getEntriesByType('navigation')[0].nextHopProtocol")?;
            ensure!(
                used == protocol,
                "Chromium uses {used} instead of {protocol}"
            );
            action(browser)
        })
    }
}

/// Runs the statements `prepare`, and times the expression `succeeds`.
fn time(browser: &mut Browser, prepare: &str, succeeds: &str) -> Result<f64> {
    let script = format!(
        "(async () => {{ {prepare}; const start = performance.now(); return {succeeds} && performance.now() - start }})()"
    );
    browser
        .evaluate(&script)?
        .as_f64()
        .context("the request has failed")
}
