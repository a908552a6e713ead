//! Logins at a real Keycloak, from two browsers and from `gatehouse`.

use std::time::Duration;

use harness::broker::{Broker, Machine, until};
use harness::clients::browser::Browser;
use harness::servers::keycloak::{Keycloak, PASSWORD, PORT};
use harness::wait::PATIENCE;
use serde_json::{Value, json};

use crate::console::tab::Tab;

/// Longer than `recheck_after`, so that the next request of each session asks Keycloak.
const PAUSE: Duration = Duration::from_millis(1_100);

#[test]
fn two_browsers_and_the_client_stay_logged_in_until_the_password_changes_or_the_person_is_disabled()
{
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
    log_in(&mut laptop);
    log_in(&mut desktop);

    std::thread::sleep(PAUSE);
    reload(&mut laptop, &console);
    laptop.shows("h2", "No clusters yet");

    // Keycloak tells the tokens of one browser's logins apart only if it rotated tokens when it issued them.
    keycloak.rotate_refresh_tokens().unwrap();
    let machine = Machine::new(&broker);
    machine.ok("ln -s /usr/bin/true xdg-open");
    let command = format!("exec gatehouse login {address} --ca ca.pem");
    let mut login = machine.start(&command, "Waiting");
    let output = login.log();
    let url = output.lines().find_map(|it| it.strip_prefix("Log in at "));
    laptop.open(url.unwrap());
    laptop.press("Log in the terminal");
    assert!(login.wait(PATIENCE).unwrap().success(), "{}", login.log());

    for _ in 0..3 {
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

    assert_eq!(keycloak.count_sessions().unwrap(), [2, 0]);
    desktop.press("Log out");
    until("the refresh token to be revoked", || {
        (keycloak.count_sessions().unwrap() == [1, 0]).then_some(())
    });
    log_in(&mut desktop);

    // The laptop is stolen. A new password ends its sessions, and leaves what Ann has created.
    let token = machine.ok("gatehouse api-token create ci --role viewer");
    let pipeline = broker.with_token(token.trim());
    let status_of_pipeline = || pipeline.call("GET", "session", &Value::Null).status;
    change_password(&mut desktop, &keycloak.password_page(&address.to_string()));
    laptop.shows(".alert", "Your session has ended");
    until("the client's session to end", || {
        (!machine.run("gatehouse whoami").status.success()).then_some(())
    });
    machine.fails("gatehouse whoami", "gatehouse login");
    reload(&mut desktop, &console);
    desktop.shows("h2", "No clusters yet");
    assert_eq!(status_of_pipeline(), 200);

    keycloak.disable_user("ann").unwrap();
    desktop.shows(".alert", "Your session has ended");
    until("her API token to end", || {
        (status_of_pipeline() == 401).then_some(())
    });
    assert!(broker.log().contains("User disabled"), "{}", broker.log());
}

/// Keycloak asks for the password unless the browser has a session there.
fn log_in(tab: &mut Tab) {
    tab.press("Log in with single sign-on");
    let form = "document.querySelector('#kc-form-login') !== null";
    tab.until(&format!(
        "{form} || document.querySelector('#user')?.textContent.includes('ann@')"
    ));
    if tab.run(form) == true {
        enter_password(tab);
    }
    tab.shows("#user", "ann@example.org");
}

/// Chooses "Sign out from other devices", without which Keycloak keeps every session.
fn change_password(tab: &mut Tab, page: &str) {
    reload(tab, page);
    tab.fill("password-new", "another-password");
    tab.fill("password-confirm", "another-password");
    tab.run("document.querySelector('[name=logout-sessions]').checked = true");
    tab.press("Submit");
    tab.until(&format!("location.port !== '{PORT}'"));
}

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
