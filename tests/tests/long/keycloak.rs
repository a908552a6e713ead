//! Logins at a real Keycloak, from two browsers and from `gatehouse`.

use std::time::Duration;

use harness::broker::{Broker, Machine, until};
use harness::clients::browser::Browser;
use harness::servers::keycloak::{Keycloak, PASSWORD, PORT};
use harness::wait::PATIENCE;
use serde_json::json;

use crate::console::tab::Tab;

/// Longer than `recheck_after`, so that the next request of each session asks Keycloak.
const PAUSE: Duration = Duration::from_millis(1_100);

#[test]
fn two_browsers_and_the_client_stay_logged_in_until_the_person_is_disabled() {
    let broker = Broker::start(json!({}));
    let address = broker.address();
    let keycloak = Keycloak::start(address.ip(), &broker.ca).unwrap();
    let oidc = keycloak.register(&address.to_string(), broker.directory());
    broker.use_oidc(oidc.unwrap(), "1s");
    let account = json!({"name": "acme", "tenant": "acme", "admins": ["/acme-admins"]});
    broker.configure(json!({"accounts": [account]}));
    broker.restart();
    keycloak.add_user("ann", "acme-admins").unwrap();
    let console = format!("https://{address}/");
    let [mut laptop, mut desktop] = [(); 2].map(|()| {
        let mut tab = Tab::new(Browser::resolving(None, "EXCLUDE 127.*").unwrap(), PATIENCE);
        tab.open(&console);
        tab
    });

    laptop.press("Log in with single sign-on");
    enter_password(&mut laptop);
    laptop.shows(".alert", "the provider sent no claim `groups`");
    laptop.shows(".alert", "preferred_username");
    keycloak.add_group_mapper().unwrap();
    for tab in [&mut laptop, &mut desktop] {
        tab.press("Log in with single sign-on");
        enter_password(tab);
        tab.shows("#user", "ann@example.org");
    }

    let machine = Machine::new(&broker);
    machine.ok("ln -s /usr/bin/true xdg-open");
    let command = format!("exec gatehouse login {address} --ca ca.pem");
    let mut login = machine.start(&command, "Waiting");
    let output = login.log();
    let url = output.lines().find_map(|it| it.strip_prefix("Log in at "));
    laptop.open(url.unwrap());
    enter_password(&mut laptop);
    laptop.press("Log in the terminal");
    assert!(login.wait(PATIENCE).unwrap().success(), "{}", login.log());

    for round in 0..4 {
        if round == 2 {
            keycloak.rotate_refresh_tokens().unwrap();
        }
        std::thread::sleep(PAUSE);
        for tab in [&mut laptop, &mut desktop] {
            reload(tab, &console);
            tab.shows("h2", "No clusters yet");
        }
        assert_eq!(machine.json("gatehouse whoami")["user"], "ann@example.org");
    }

    // An ID token that the broker cannot verify gives no access, but it says nothing about the person.
    keycloak.sign_id_tokens_with("HS512").unwrap();
    std::thread::sleep(PAUSE);
    machine.fails("gatehouse whoami", "the login provider is unavailable");
    keycloak.sign_id_tokens_with("RS256").unwrap();
    assert_eq!(machine.json("gatehouse whoami")["user"], "ann@example.org");

    keycloak.disable_user("ann").unwrap();
    for tab in [&mut laptop, &mut desktop] {
        tab.shows(".alert", "Your session has ended");
    }
    until("the client's session to end", || {
        (!machine.run("gatehouse whoami").status.success()).then_some(())
    });
    machine.fails("gatehouse whoami", "gatehouse login");
    assert!(broker.log().contains("User disabled"), "{}", broker.log());
}

/// Keycloak asks at every login, because a login with `offline_access` leaves no session in the browser.
fn enter_password(tab: &mut Tab) {
    tab.until(&format!("location.port === '{PORT}'"));
    tab.fill("username", "ann");
    tab.fill("password", PASSWORD);
    tab.press("Sign In");
}

/// Returns when the previous page is gone.
fn reload(tab: &mut Tab, url: &str) {
    tab.run("window.isOld = true");
    tab.open(url);
    tab.until("window.isOld === undefined");
}
