//! A web application in Chromium, which sends downloads and uploads in parallel over HTTP/3.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use harness::clients::browser::Browser;
use harness::hosts::namespace::Namespace;

use super::visitor::Visitor;
use super::web::load_page;

const DOWNLOADS: usize = 24;
const DOWNLOAD_BYTES: usize = 50_000;
const UPLOADS: usize = 4;
const UPLOAD_BYTES: usize = 400_000;

/// An open page of the shop.
pub(super) struct Http3Page(Browser);

impl Http3Page {
    pub(super) fn open(namespace: &Namespace, name: &str, router: IpAddr) -> Result<Self> {
        let mut browser = Browser::visiting_over_http3(namespace, name, router)?;
        load_page(&mut browser, &format!("https://{name}/gallery/0/0"))?;
        Ok(Self(browser))
    }

    /// Sends all requests at once, and checks each response and the protocol.
    pub(super) fn exchange(&mut self) -> Result<()> {
        let digest = blake3::hash("u".repeat(UPLOAD_BYTES).as_bytes());
        let script = format!(
            "(async () => {{
                performance.clearResourceTimings();
                const send = (path, options, isRight) => fetch(path + '?' + Math.random(), options)
                    .then(it => it.text()).then(it => isRight(it) ? '' : 'wrong body: ' + it.slice(0, 80), String);
                const upload = {{method: 'POST', body: 'u'.repeat({UPLOAD_BYTES})}};
                const results = await Promise.all([
                    ...Array.from({{length: {UPLOADS}}}, () => send('/hash', upload, it => it == '{digest}')),
                    ...Array.from({{length: {DOWNLOADS}}}, () => send('/image/{DOWNLOAD_BYTES}', {{}}, it => it.length == {DOWNLOAD_BYTES})),
                ]);
                return [results.filter(Boolean), performance.getEntriesByType('resource').map(it => it.nextHopProtocol)];
            }})()"
        );
        let (failures, protocols): (Vec<String>, Vec<String>) =
            serde_json::from_value(self.0.evaluate(&script)?)?;
        ensure!(failures.is_empty(), "requests failed: {failures:?}");
        let is_http3 = !protocols.is_empty() && protocols.iter().all(|it| it == "h3");
        ensure!(is_http3, "the protocols were {protocols:?}");
        Ok(())
    }

    /// How long one small request takes to succeed or to fail.
    pub(super) fn time_until_outcome(&mut self) -> Result<Duration> {
        let script = "(async () => {
            const start = performance.now();
            await fetch('/repeat/1?' + Math.random()).catch(String);
            return performance.now() - start;
        })()";
        let millis = self.0.evaluate(script)?.as_f64();
        Ok(Duration::from_secs_f64(millis.context("no time")? / 1000.0))
    }
}

/// One page for the whole day.
pub(super) fn use_http3(visitor: &mut Visitor) -> Result<()> {
    let name = &visitor.shop.host_name;
    let mut page = Http3Page::open(&visitor.namespace, name, visitor.router.ip())?;
    while visitor.stays_after(Duration::from_secs(2)) {
        page.exchange()?;
        visitor.succeeded();
    }
    Ok(())
}
