//! The status page in headless Chromium. Screenshots are written to `target/status-page`.

use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use harness::clients::browser::Browser;
use harness::edge::Edge;
use harness::program::build_folder;
use harness::servers::backend::{Backend, OK};
use harness::wait;
use serde_json::{Value, json};

/// Markup that would set `window.pwned`. It has no slash, so it can also be a file name.
const HOSTILE: &str = "<img src=x onerror=window.pwned=1>\"'&amp;";

/// The lowest contrast ratio (WCAG 2) of any text against its background.
pub(crate) const LOWEST_CONTRAST: &str = "(() => {
    const canvas = new OffscreenCanvas(1, 1).getContext('2d', {willReadFrequently: true});
    const luminance = (colors) => {
        for (const color of colors) { canvas.fillStyle = color; canvas.fillRect(0, 0, 1, 1); }
        const [r, g, b] = [...canvas.getImageData(0, 0, 1, 1).data].map((it) => ((it / 255 + 0.055) / 1.055) ** 2.4);
        return 0.2126 * r + 0.7152 * g + 0.0722 * b + 0.05;
    };
    const behind = (it) => it ? [...behind(it.parentElement), getComputedStyle(it).backgroundColor] : [];
    const hasText = (it) => it.checkVisibility() && [...it.childNodes].some((it) => it.data?.trim());
    return Math.min(...[...document.querySelectorAll('body *')].filter(hasText).map((it) => {
        const ratio = luminance([getComputedStyle(it).color]) / luminance(behind(it));
        return Math.max(ratio, 1 / ratio);
    }));
})()";

fn certificate(edge: &Edge, file: &str, name: &str, days: u64) {
    let leaf = edge.ca.issue_for_days(name, days).unwrap();
    leaf.write(&edge.folder().join("certs"), file).unwrap();
}

fn open(browser: &mut Browser, edge: &Edge) {
    let url = format!("http://{}/", edge.admin);
    browser
        .call("Page.navigate", json!({ "url": url }))
        .unwrap();
    browser.wait_for_text("#state", "serving").unwrap();
}

fn screenshot(browser: &mut Browser, name: &str) {
    let directory = build_folder().unwrap().join("status-page");
    std::fs::create_dir_all(&directory).unwrap();
    browser
        .screenshot(&directory.join(format!("{name}.png")))
        .unwrap();
}

/// Replaces the search text, by keyboard.
pub(crate) fn search(browser: &mut Browser, text: &str) {
    browser.evaluate("document.activeElement.blur()").unwrap();
    browser.press("/").unwrap();
    browser
        .call("Input.insertText", json!({ "text": text }))
        .unwrap();
}

/// Presses Tab until an element has the focus, then Enter.
pub(crate) fn activate(browser: &mut Browser, selector: &str) {
    let has_focus = format!("document.activeElement.matches({})", json!(selector));
    for _ in 0..300 {
        if browser.evaluate(&has_focus).unwrap() == true {
            return browser.press("Enter").unwrap();
        }
        browser.press("Tab").unwrap();
    }
    panic!("Tab does not reach {selector}");
}

#[test]
fn ten_thousand_routes_are_searched_and_paged_by_keyboard_and_hostile_text_stays_text() {
    let edge = Edge::new("status-large").unwrap();
    certificate(&edge, HOSTILE, "*.example.org", 90);
    for tenant in 0..100 {
        let endpoint = edge.port(20_000 + tenant);
        let mut file = format!(
            "tenant: t{tenant}\nupstreams: {{app: {{endpoints: ['{endpoint}']}}}}\nroutes:\n"
        );
        for route in 0..100 {
            writeln!(
                file,
                "- {{host: t{tenant:02}-r{route:02}.example.org, upstream: app}}"
            )
            .unwrap();
        }
        let name = if tenant == 7 {
            HOSTILE.to_owned()
        } else {
            format!("t{tenant}")
        };
        edge.routes(&name, &file).unwrap();
    }
    let mut router = edge.start().unwrap();
    let mut browser = Browser::start(1200, 712).unwrap();
    open(&mut browser, &edge);
    browser.wait_for_text("#range", "1–50 of 10,000").unwrap();
    assert!(router.admin("/status/routes").unwrap().len() < 20_000);
    activate(&mut browser, "#next");
    browser.wait_for_text("#range", "51–100 of 10,000").unwrap();
    browser
        .wait_for_text("#rows tr", "t00-r50.example.org")
        .unwrap();
    let endpoint = edge.port(20_042).to_string();
    for (text, range, row) in [
        ("T99-R99", "1–1 of 1", "t99-r99.example.org"),
        (&endpoint, "1–50 of 100", "t42-r00.example.org"),
        ("tenant:t1 -r0", "1–10 of 10", "t01-r00.example.org"),
        ("onerror", "1–50 of 100", HOSTILE),
    ] {
        search(&mut browser, text);
        browser.wait_for_text("#rows tr", row).unwrap();
        browser.wait_for_text("#range", range).unwrap();
    }
    search(&mut browser, "</script><b>#?&page=x");
    browser
        .wait_for_text("#range", "No matching routes")
        .unwrap();

    activate(&mut browser, "#tab-certificates");
    browser.wait_for_text("#rows", HOSTILE).unwrap();
    activate(&mut browser, "#tab-problems");
    browser.wait_for_text("#range", "No problems").unwrap();
    // It appears without any input.
    let file = format!("tenant: evil\n{}: 1\n", json!(HOSTILE));
    edge.routes(&format!("{HOSTILE}{}", "w".repeat(150)), &file)
        .unwrap();
    browser
        .wait_for_text("#rows .details", "<img src=x")
        .unwrap();
    browser.wait_for_text("#files", "1 file rejected").unwrap();
    screenshot(&mut browser, "problems");
    let overflows = "[document.documentElement, document.querySelector('.scroll')].some((it) => it.scrollWidth > it.clientWidth)";
    assert_eq!(browser.evaluate(overflows).unwrap(), false);
    activate(&mut browser, "#tab-tenants");
    browser.wait_for_text("#range", "1–50 of 100").unwrap();
    activate(&mut browser, "#rows a");
    browser
        .wait_for_text("#rows tr", "t00-r00.example.org")
        .unwrap();

    let injected = "'pwned' in window || document.querySelector('img, b') !== null";
    assert_eq!(browser.evaluate(injected).unwrap(), false);
    assert_eq!(browser.errors(), [""; 0]);
    let origin = format!("http://{}/", edge.admin);
    assert!(browser.requested().count() > 10);
    for url in browser.requested() {
        assert!(
            url.starts_with(&origin) || url.starts_with("data:"),
            "{url}"
        );
    }
    let markup = browser.evaluate("document.body.innerHTML = '<b>'");
    assert!(markup.unwrap_err().to_string().contains("TrustedHTML"));

    router.process.stop();
    browser.wait_for_text("#state", "unreachable").unwrap();
    let _router = edge.start().unwrap();
    browser.wait_for_text("#state", "serving").unwrap();
}

/// Sends requests at a changing rate until `stop`, or for at most three minutes.
fn send_traffic(edge: &Edge, host: &str, stop: &AtomicBool) {
    let started = std::time::Instant::now();
    let mut connection = edge.connect(host).unwrap();
    for count in 0_u32.. {
        let seconds = started.elapsed().as_secs_f64();
        if stop.load(Relaxed) || seconds > 180.0 {
            return;
        }
        let path = if count % 200 == 199 { "/error" } else { "/" };
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n");
        connection.exchange(request).unwrap();
        std::thread::sleep(Duration::from_secs_f64(
            0.012 + 0.006 * (seconds / 5.0).sin(),
        ));
    }
}

#[test]
fn traffic_and_health_are_shown_and_readable_in_light_and_dark() {
    let mut edge = Edge::new("status-live").unwrap();
    edge.more = "registry: {state: state}\n".into();
    let _backends = [8001, 8002].map(|port| {
        let backend = Backend::start(edge.port(port), |it| {
            while let Some(request) = it.request()? {
                let error = b"HTTP/1.1 500 Error\r\nContent-Length: 0\r\n\r\n";
                it.send(if request.starts_with(b"GET /error") {
                    &error[..]
                } else {
                    OK
                })?;
            }
            Ok(())
        });
        backend.unwrap()
    });
    let [one, two, dead] = [8001, 8002, 8003].map(|port| edge.port(port));
    let check = ", check: {interval: 1s, timeout: 1s, failures: 3}";
    for (tenant, days, endpoints, check, hosts) in [
        ("acme", 74, [one, two], check, &["api", "shop"][..]),
        ("globex", 48, [one, dead], check, &["*"]),
        ("initech", 89, [two, dead], "", &["app"]),
        ("umbrella", 31, [one, two], "", &["docs", "www"]),
    ] {
        certificate(&edge, tenant, &format!("*.{tenant}.example.org"), days);
        let [a, b] = endpoints;
        let mut file = format!(
            "tenant: {tenant}\nupstreams: {{app: {{endpoints: ['{a}', '{b}']{check}}}}}\nroutes:\n"
        );
        for host in hosts {
            writeln!(
                file,
                "- {{host: '{host}.{tenant}.example.org', upstream: app}}"
            )
            .unwrap();
        }
        edge.routes(tenant, &file).unwrap();
    }
    let passthrough = format!(
        "tenant: acme\nupstreams: {{api: {{passthrough: true, endpoints: ['{one}', {{address: '{two}', weight: 3}}]}}}}\n\
         routes: [{{host: k8s.example.org, upstream: api, allow: [10.0.0.0/8]}}]\n"
    );
    edge.routes("acme-api", &passthrough).unwrap();
    let mut browser = Browser::start(1200, 800).unwrap();
    let router = edge.start().unwrap();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for host in ["shop.acme", "a.globex", "app.initech", "www.umbrella"] {
            let (edge, stop) = (&edge, &stop);
            scope.spawn(move || send_traffic(edge, &format!("{host}.example.org"), stop));
        }
        wait::until("the charts to fill", Duration::from_secs(120), || {
            std::thread::sleep(Duration::from_millis(500));
            let overview = router.admin("/status/overview").unwrap();
            let overview: Value = serde_json::from_str(&overview).unwrap();
            overview["traffic"].get(30).map(drop)
        })
        .unwrap();
        open(&mut browser, &edge);
        for (selector, text) in [
            ("#rows", &*format!("{dead} unhealthy")),
            ("#rows", &format!("{dead} ejected")),
            ("#endpoint-health", "2 failing"),
            ("#endpoint-health", "3 healthy, 5 without a check"),
            ("#rows", "passthrough"),
            ("#rows", "allow list"),
            ("#rows", "weight 3"),
            ("#registry", "Connected"),
            ("#connections .value", "4"),
            ("#latency .value", " ms"),
        ] {
            browser.wait_for_text(selector, text).unwrap();
        }
        let charted = "document.querySelector('#requests polyline')?.points.length > 30 && \
            ['requests', 'errors'].every((id) => parseFloat(document.querySelector(`#${id} .value`).innerText) > 0)";
        wait::until_true("the charts", || browser.evaluate(charted).unwrap() == true).unwrap();
        for scheme in ["dark", "light"] {
            let media = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
            browser.call("Emulation.setEmulatedMedia", media).unwrap();
            screenshot(&mut browser, scheme);
            let contrast = browser.evaluate(LOWEST_CONTRAST).unwrap();
            assert!(contrast.as_f64().unwrap() >= 4.5, "{scheme}: {contrast}");
        }
        activate(&mut browser, "#endpoint-health a");
        browser.wait_for_text("#range", "1–2 of 2").unwrap();
        search(&mut browser, "anything.globex.example.org");
        browser.wait_for_text("#range", "1–1 of 1").unwrap();
        for (table, column) in [
            ("tenants", "Rejected by limits"),
            ("certificates", "Expires"),
        ] {
            activate(&mut browser, &format!("#tab-{table}"));
            browser.wait_for_text("#columns", column).unwrap();
            browser.wait_for_text("#range", "1–4 of 4").unwrap();
            screenshot(&mut browser, table);
        }
        browser.wait_for_text("#rows tr", "*.umbrella").unwrap();
        certificate(&edge, "initech", "*.initech.example.org", 5);
        browser.wait_for_text("#rows tr", "expires soon").unwrap();
        browser.wait_for_text("#expiry", "1 expiring soon").unwrap();
        browser.resize(400, 900).unwrap();
        screenshot(&mut browser, "narrow");
        let width = browser.evaluate("document.documentElement.scrollWidth");
        assert_eq!(width.unwrap(), 400);
        assert_eq!(browser.errors(), [""; 0]);
        stop.store(true, Relaxed);
    });
}
