//! The console in headless Chromium, with a real OIDC provider and simulated clusters. `journey` has a real cluster.

mod journey;
pub(crate) mod tab;

use harness::broker::{Broker, PASSWORD, Verb};
use harness::clients::browser::Browser;
use harness::servers::glewlwyd::Glewlwyd;
use serde_json::json;

use self::tab::Tab;

const HOST: &str = "broker.k8s.example.org:8445";
const HOSTILE: &str = "<img/src='x'/onerror=window.pwned=1>\"&amp;#?";

fn start() -> (Broker, Glewlwyd, Tab) {
    let broker = Broker::start(
        json!({"maintenance": {"check_every": "200ms", "replace_after": "0s"}, "quota": {"clusters": 3, "hosts": 9}}),
    );
    let provider = broker.with_provider(HOST, "2s");
    let rules = format!(
        "MAP *.k8s.example.org {}, EXCLUDE 127.*",
        broker.address().ip()
    );
    let mut tab = Tab::new(
        Browser::resolving(None, &rules).unwrap(),
        harness::wait::PATIENCE,
    );
    tab.open(&format!("https://{HOST}/"));
    (broker, provider, tab)
}

fn order(tab: &mut Tab, name: &str) {
    tab.press("Create cluster");
    tab.fill("name", name);
    tab.run("document.querySelector('[value=clustered]').click()");
    tab.press("Create cluster");
}

#[test]
fn every_page_and_state_works_by_keyboard_and_passes_axe() {
    let (broker, provider, mut tab) = start();
    tab.press("Use an account's password");
    tab.fill("account", "acme");
    tab.fill("password", "wrong");
    tab.press("Log in");
    tab.shows("form .alert", "The account or the password is wrong");
    tab.inspect("login-failed");
    tab.log_in_as("ann");
    tab.shows("h2", "No clusters yet");
    tab.inspect("list-empty");

    tab.press("Create cluster");
    tab.fill("name", "shop");
    tab.inspect("order");
    tab.shows("form", "2 CPUs, 4 GiB of memory");
    for group in [
        "Applications",
        "Kubernetes API and security",
        "Maintenance and data",
    ] {
        tab.press(group);
    }
    tab.fill("api_allow", "office");
    tab.press("Create cluster");
    tab.shows("form .alert", "Allowed clients");
    tab.inspect("order-failed");
    tab.press("Cancel");
    tab.shows("h1", "Clusters");

    let no_hosts = broker.world.fail(Verb::Acquire, "", "no-capacity");
    order(&mut tab, "lab");
    tab.shows("#progress", "no suitable host");
    tab.inspect("cluster-failed");
    drop(no_hosts);
    tab.press("← Clusters");
    let held = broker.world.block(Verb::Apply, "");
    order(&mut tab, "shop");
    tab.shows("#state", "creating");
    tab.inspect("cluster-creating");
    drop(held);
    tab.shows("#state", "healthy");
    tab.shows("#volumes", "No volumes");
    tab.inspect("cluster-empty");

    let point = |minute: u32, age: u32| json!({"time": format!("2027-01-01T10:0{minute}:00Z"), "age_seconds": age});
    let [old, restarted] = [json!([point(1, 70), point(2, 10)]), json!([point(3, 5)])]
        .map(|it| json!({"range_seconds": 3600, "step_seconds": 60, "points": it}));
    let merged = format!(
        "import('/console/charts.js').then((it) => it.merged({old}, {restarted}).points.map((it) => it.age_seconds))"
    );
    assert_eq!(
        tab.run(&merged),
        json!([125, 65, 5]),
        "another broker's shorter history adds to the chart"
    );

    changes(&broker, &mut tab);
    troubles(&broker, &mut tab);

    // As after a logout in another tab.
    tab.run("localStorage.clear()");
    tab.shows("h1", "Log in");
    tab.browser
        .call("Network.clearBrowserCookies", json!({}))
        .unwrap();
    tab.log_in_as("vic");
    tab.shows("#credentials", "ci");
    assert_eq!(
        tab.run("[...document.querySelectorAll('main button')].map((it) => it.innerText)"),
        json!(["Connect", "Copy", "Copy", "Hour", "Day"])
    );
    tab.inspect("cluster-viewer");
    provider.remove_user("vic").unwrap();
    tab.shows(".alert", "Your session has ended");
    tab.inspect("login-again");
    tab.open(&format!(
        "https://{HOST}/callback?state=cli.0.x&code=a-code"
    ));
    tab.shows("pre", "a-code");
    tab.inspect("login-code");
    tab.open(&format!(
        "https://{HOST}/callback?state=cli.8080.x&code=a-code"
    ));
    tab.shows("main", "It is waiting on port 8080");
    tab.inspect("login-terminal");
    tab.has_no_errors();
}

#[test]
fn a_person_can_log_out_while_the_provider_is_down() {
    let (broker, provider, mut tab) = start();
    tab.log_in_as("ann");
    tab.shows("h2", "No clusters yet");
    drop(provider);
    tab.shows("#error", "login provider is unavailable");
    let token = tab.run("localStorage.session");
    tab.open(&format!("https://{HOST}/"));
    tab.shows("h1", "could not be loaded");
    tab.press("Log out");
    tab.shows("h1", "Log in");
    let mut holder = broker.visitor();
    holder.headers += &format!("Authorization: Bearer {}\r\n", token.as_str().unwrap());
    holder.call("GET", "session", &json!(null)).expect(401);
}

#[test]
fn a_person_manages_api_tokens_and_sessions_and_learns_of_a_failed_logout() {
    let (broker, _provider, mut tab) = start();
    tab.press("Use an account's password");
    tab.fill("account", "acme");
    tab.fill("password", PASSWORD);
    tab.press("Log in");
    tab.shows("h2", "No clusters yet");
    tab.press("API tokens");
    tab.press("Create token");
    tab.fill("name", "ci");
    tab.fill("clusters", "pr-*");
    tab.inspect("dialog-token");
    tab.press("Create");
    tab.shows("#secret", "gatehouse-token_");
    tab.inspect("dialog-secret");
    let token = tab.run("document.querySelector('#secret code').innerText");
    tab.run("navigator.clipboard.writeText = async (it) => { window.copied = it; }; 0");
    tab.press("Copy");
    tab.until(&format!("window.copied === {token}"));
    tab.confirm("Done");
    let pipeline = broker.with_token(token.as_str().unwrap());
    pipeline.call("GET", "session", &json!(null)).expect(200);
    tab.shows("td", "pr-*");
    tab.inspect("tokens");
    tab.press("Revoke");
    tab.confirm("Revoke");
    pipeline.call("GET", "session", &json!(null)).expect(401);

    let elsewhere = broker.log_in("acme");
    tab.shows("main", "No API tokens yet");
    tab.press("Sessions");
    tab.shows("td", "This session");
    tab.inspect("sessions");
    tab.press("End");
    tab.confirm("End");
    elsewhere.call("GET", "session", &json!(null)).expect(401);

    broker.kill();
    tab.press("Log out");
    tab.shows("dialog", "Your session is still valid");
    tab.inspect("dialog-logout");
}

fn changes(broker: &Broker, tab: &mut Tab) {
    tab.press("Edit");
    tab.fill("workers", "3");
    tab.press("Applications");
    tab.fill("apps_allow", "203.0.113.0/24, 198.51.100.7");
    tab.press("Maintenance and data");
    tab.run("document.querySelector('[value=Sat]').click()");
    tab.inspect("dialog-edit");
    tab.confirm("Save");
    tab.shows("#nodes", "worker-4");
    let parameters = broker
        .log_in("acme")
        .reaches("accounts/acme/clusters/shop", "healthy")["parameters"]
        .take();
    assert_eq!(
        parameters,
        json!({"workers": 3, "apps_allow": ["203.0.113.0/24", "198.51.100.7"], "maintenance_window": "Sat 22:00-04:00"})
    );

    tab.shows("#settings", "Sat 22:00-04:00");
    tab.shows("#history", "ann@example.org");

    let stuck = broker.world.block(Verb::Apply, "");
    tab.press("Edit");
    tab.fill("workers", "4");
    tab.confirm("Save");
    tab.press("Stop the update");
    tab.confirm("Stop the update");
    tab.shows("#progress", "was cancelled by ann@example.org");
    drop(stuck);
    tab.until("document.querySelectorAll('#nodes tbody tr').length === 4");

    broker.offer(&["1.32.0", "1.33.0"]);
    tab.press("Upgrade");
    tab.confirm("Upgrade");
    tab.until("document.querySelectorAll('dd')[1].innerText === '1.33.0'");
    tab.shows("#state", "healthy");

    tab.press("Create credential");
    tab.fill("name", "ci");
    tab.inspect("dialog-credential");
    tab.confirm("Create and download");
    assert!(
        tab.downloaded("shop-ci.kubeconfig")
            .contains("secret-token")
    );
    tab.press("Delete");
    tab.fill("confirm", "lab");
    tab.press("Delete");
    tab.shows("dialog .alert", "not the cluster's name");
    tab.inspect("dialog-delete");
    tab.browser.press("Escape").unwrap();
    tab.until("document.querySelector('dialog') === null && document.activeElement.innerText === 'Delete'");
}

fn troubles(broker: &Broker, tab: &mut Tab) {
    let id = broker
        .client()
        .as_account("acme", PASSWORD)
        .fetch("shop")
        .cluster();
    let mut world = broker.world.state();
    let host = world.host(&id, "worker-2");
    (host.is_down, host.claims) = (true, vec![format!("default/{HOSTILE}{}", "w".repeat(150))]);
    drop(world);
    tab.shows("#notices", HOSTILE);
    tab.shows("#volumes", HOSTILE);
    tab.run("{ const real = fetch; window.fetch = (url, it) => (url.includes('/traffic') ? Promise.reject() : real(url, it)); }");
    tab.shows("#traffic", "Cannot reach the broker");
    tab.inspect("cluster-unhealthy");

    let escaped = String::from_iter(HOSTILE.bytes().map(|it| format!("%{it:02X}")));
    broker
        .client()
        .as_account("acme", PASSWORD)
        .provision(&escaped, "single", json!({}))
        .expect(202);
    tab.press("← Clusters");
    tab.press(HOSTILE);
    tab.shows("h1", HOSTILE);
    assert_eq!(
        tab.run("'pwned' in window || document.querySelector('img') !== null"),
        false
    );
    tab.press("← Clusters");
    tab.shows("td", "2 notices");
    broker.kill();
    tab.shows("#error", "may be out of date");
    tab.inspect("list-unreachable");
    tab.press("shop");
    tab.shows("h1", "could not be loaded");
    tab.inspect("unreachable");
    broker.run();
    tab.press("Try again");
    tab.shows("h1", "shop");
    tab.run("location.hash = '/acme/clusters/none'");
    tab.shows("h1", "Not found");
    tab.inspect("not-found");
    tab.run("history.back()");
    tab.shows("h1", "shop");
}

#[test]
fn an_application_under_the_same_domain_cannot_act_as_the_user() {
    let (broker, provider, mut tab) = start();
    tab.log_in_as("ann");
    order(&mut tab, "shop");
    tab.shows("#state", "healthy");

    // Any page of that host name will do. It has a session and a code of its own to plant.
    let own = broker.log_in("platform").headers;
    let start = json!({"method": "POST", "headers": {"Content-Type": "application/json"}, "body": json!({"state": "x", "code_challenge": "x".repeat(43)}).to_string()});
    let authorization = tab.run(&format!(
        "fetch('/v1/login/oidc', {start}).then((it) => it.json()).then((it) => it.url)"
    ));
    let (own, code) = (
        own.rsplit(' ').next().unwrap().trim(),
        provider
            .authorize("vic", authorization.as_str().unwrap())
            .unwrap(),
    );
    tab.open("https://evil-apps-k1.k8s.example.org:4593/login.html");
    tab.until("location.port === '4593' && document.readyState === 'complete'");
    let attack = format!(
        "(async () => {{
            for (const name of ['session', '__Secure-session']) document.cookie = `${{name}}={own}; Domain=k8s.example.org; Path=/; Secure`;
            const send = (path, options) => fetch('https://{HOST}/v1/' + path, {{credentials: 'include', ...options}}).then((it) => it.status, () => 0);
            const results = [await send('session'), await send('accounts/acme/clusters/shop', {{method: 'DELETE'}})];
            results.push(await send('accounts/acme/clusters/shop/token', {{method: 'POST', mode: 'no-cors'}}));
            const guess = {{method: 'POST', body: JSON.stringify({{account: 'acme', password: 'wrong'}})}};
            for (let i = 0; i < 11; i++) await send('login/password', {{...guess, mode: 'no-cors'}});
            for (let i = 0; i < 11; i++) await send('login/password', {{...guess, headers: {{'Content-Type': 'application/json'}}}});
            const frame = document.body.appendChild(Object.assign(document.createElement('iframe'), {{src: 'https://{HOST}/'}}));
            await new Promise((loaded) => (frame.onload = loaded));
            return [...results, localStorage.getItem('session'), frame.contentDocument];
        }})()"
    );
    assert_eq!(tab.run(&attack), json!([0, 0, 0, null, null]));
    assert!(
        tab.browser
            .errors()
            .iter()
            .any(|it| it.contains("frame-ancestors"))
    );
    assert_eq!(broker.world.state().count(Verb::Grant, ""), 0);
    broker
        .log_in("acme")
        .reaches("accounts/acme/clusters/shop", "healthy");

    tab.open(&format!("https://{HOST}/callback?{code}"));
    tab.shows("#user", "ann@example.org");
    tab.shows("td", "shop");
    tab.press("Log out");
    tab.shows("h1", "Log in");
}
