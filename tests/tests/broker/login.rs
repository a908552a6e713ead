//! Sessions of the tenant API, with passwords and with a real OIDC provider.

use harness::broker::{Broker, Client, PASSWORD, VERIFIER, until};
use harness::folder;
use harness::servers::glewlwyd::Glewlwyd;
use harness::wait::PATIENCE;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

fn session(client: &Client) -> (u16, Value) {
    let reply = client.call("GET", "session", &Value::Null);
    (reply.status, reply.body["accounts"].clone())
}

/// Another client with the same session.
fn second_tab(broker: &Broker, client: &Client) -> Client {
    let mut tab = broker.visitor();
    tab.headers.clone_from(&client.headers);
    tab
}

/// Restarts the broker, so that the next request of each session asks the provider.
fn outdate_groups(broker: &Broker) {
    broker.configure(json!({"oidc": {"recheck_after": "1s"}}));
    broker.restart();
    std::thread::sleep(std::time::Duration::from_millis(1_100));
}

fn share_refresh_tokens(broker: &Broker) {
    broker.configure(json!({"oidc": {"share_refresh_token": true}}));
    broker.restart();
}

fn code_login(broker: &Broker, provider: &Glewlwyd, person: &str) -> Value {
    json!({"code": broker.code_for(provider, person), "code_verifier": VERIFIER})
}

#[test]
fn a_session_outlasts_a_restart_and_ends_with_a_logout_or_a_new_password() {
    let broker = Broker::start(json!({}));
    let [first, second] = ["acme"; 2].map(|it| broker.log_in(it));
    broker.restart();
    first.call("DELETE", "session", &Value::Null).expect(204);
    assert_eq!(
        (session(&first).0, session(&second)),
        (401, (200, json!([{"name": "acme", "role": "admin"}])))
    );
    folder::write_secret(
        &broker.directory().join("password"),
        "another-long-password",
    )
    .unwrap();
    broker.restart();
    assert_eq!(session(&second).0, 401);
}

#[test]
fn guesses_are_limited_and_lock_out_no_other_address_account_or_session() {
    let broker = Broker::start(json!({}));
    let (working, plans) = (broker.log_in("acme"), broker.directory().join("plans.yaml"));
    let attempt = |from: &str, account, password| {
        let mut visitor = broker.visitor();
        visitor.headers += &format!("X-Forwarded-For: {from}\r\n");
        visitor
            .call(
                "POST",
                "login/password",
                &json!({"account": account, "password": password}),
            )
            .status
    };
    // This client is no router, so its claims about its address are ignored.
    let statuses =
        Vec::from_iter((0..11).map(|it| attempt(&format!("203.0.113.{it}"), "acme", "wrong")));
    assert_eq!(statuses, [&[401; 10][..], &[429]].concat());
    assert_eq!(attempt("203.0.113.99", "acme", PASSWORD), 429);
    assert_eq!(
        (
            attempt("203.0.113.1", "platform", PASSWORD),
            session(&working).0
        ),
        (200, 200)
    );

    let text = std::fs::read_to_string(&plans).unwrap();
    folder::write(&plans, text.replace("192.0.2.200", "127.0.0.0/8")).unwrap();
    broker.restart();
    let statuses = [(); 11].map(|()| attempt("198.51.100.1, 203.0.113.1", "acme", "wrong"));
    assert_eq!(
        (statuses[10], attempt("198.51.100.1", "acme", PASSWORD)),
        (429, 200)
    );

    // What a page of another origin can send counts for nothing.
    let mut form = broker.visitor();
    form.headers = "Content-Type: text/plain\r\nX-Forwarded-For: 198.51.100.1\r\n".to_owned();
    for _ in 0..11 {
        form.call(
            "POST",
            "login/password",
            &json!({"account": "acme", "password": "wrong"}),
        )
        .expect(415);
    }
    assert_eq!(attempt("198.51.100.1", "acme", PASSWORD), 200);
}

#[test]
fn a_person_has_the_role_of_the_current_groups_and_loses_it_with_them() {
    let broker = Broker::start(json!({}));
    let provider = broker.with_provider(&broker.address().to_string(), "1s");
    let [ann, vic] = ["ann", "vic"].map(|it| broker.log_in_at(&provider, it));
    let role = |role| (200, json!([{"name": "acme", "role": role}]));
    assert_eq!(
        (session(&ann), session(&vic)),
        (role("admin"), role("viewer"))
    );
    assert_eq!(
        ann.call("GET", "session", &Value::Null).body["user"],
        "ann@example.org"
    );

    // The provider's refresh tokens work once, and these requests all find the groups too old.
    provider
        .set_user("ann", &["everyone", "acme-staff"])
        .unwrap();
    std::thread::scope(|scope| {
        for _ in 0..6 {
            let tab = second_tab(&broker, &ann);
            scope.spawn(move || {
                until("the new role", || {
                    Some(session(&tab))
                        .inspect(|it| assert_eq!(it.0, 200))
                        .filter(|it| *it == role("viewer"))
                })
            });
        }
    });

    // A provider that cannot be reached lets nobody in, and ends no session.
    for (ca, expected) in [("broker.crt", 503), ("oidc.pem", 200)] {
        broker.configure(json!({"oidc": {"ca": ca}}));
        broker.restart();
        until(ca, || {
            Some(session(&vic).0)
                .inspect(|it| assert_ne!(*it, 401))
                .filter(|it| *it == expected)
        });
    }

    provider.set_user("ann", &["everyone", "alumni"]).unwrap();
    provider.remove_user("vic").unwrap();
    until("both sessions end", || {
        (session(&ann).0 == 401 && session(&vic).0 == 401).then_some(())
    });
    let login = code_login(&broker, &provider, "ann");
    let refusal = broker.visitor().call("POST", "login/code", &login);
    let refusal = refusal.expect(403)["description"].to_string();
    for expected in ["the claim `groups` has", "alumni", "email"] {
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn a_logout_revokes_the_refresh_token_unless_another_session_shares_it() {
    let broker = Broker::start(json!({}));
    let provider = broker.with_provider(&broker.address().to_string(), "1h");
    let left_after_logout = |client: Client| {
        client.call("DELETE", "session", &Value::Null).expect(204);
        provider.count_refresh_tokens().unwrap()
    };
    let sessions = ["ann"; 2].map(|it| broker.log_in_at(&provider, it));
    assert_eq!(sessions.map(left_after_logout), [1, 0], "{}", broker.log());

    share_refresh_tokens(&broker);
    let sessions = ["ann"; 2].map(|it| {
        provider.revoke_refresh_tokens().unwrap();
        broker.log_in_at(&provider, it)
    });
    assert_eq!(sessions.map(left_after_logout), [1, 0]);
}

#[test]
fn a_person_can_log_out_while_the_provider_is_down() {
    let broker = Broker::start(json!({}));
    let provider = broker.with_provider(&broker.address().to_string(), "1s");
    let ann = broker.log_in_at(&provider, "ann");
    drop(provider);
    until("a recheck", || (session(&ann).0 == 503).then_some(()));
    ann.call("DELETE", "session", &Value::Null).expect(204);
    assert_eq!(session(&ann).0, 401);
    ann.call("DELETE", "session", &Value::Null).expect(401);
}

#[test]
fn a_new_login_does_not_revive_a_session_that_the_provider_has_revoked() {
    let broker = Broker::start(json!({}));
    let provider = broker.with_provider(&broker.address().to_string(), "1s");
    let stolen = broker.log_in_at(&provider, "ann");
    provider.revoke_refresh_tokens().unwrap();
    let own = broker.log_in_at(&provider, "ann");
    until("its end", || (session(&stolen).0 == 401).then_some(()));
    assert_eq!(session(&own).0, 200);
}

#[test]
fn with_a_shared_refresh_token_all_sessions_outlast_a_login_that_revokes_it() {
    let broker = Broker::start(json!({}));
    let provider = broker.with_provider(&broker.address().to_string(), "1h");
    share_refresh_tokens(&broker);
    let [first, second, newest] = [(); 3].map(|()| {
        provider.revoke_refresh_tokens().unwrap();
        broker.log_in_at(&provider, "ann")
    });
    let vic = broker.log_in_at(&provider, "vic");
    newest.call("DELETE", "session", &Value::Null).expect(204);
    broker.configure(json!({"oidc": {"recheck_after": "1s"}}));
    broker.restart();

    // The provider's refresh tokens work once, and both sessions ask at the same time.
    for (group, role) in [("acme-staff", "viewer"), ("acme-admins", "admin")] {
        provider.set_user("ann", &["everyone", group]).unwrap();
        std::thread::scope(|scope| {
            for client in [&first, &second] {
                let tab = second_tab(&broker, client);
                scope.spawn(move || {
                    until("the new role", || {
                        let (status, accounts) = session(&tab);
                        assert_eq!(status, 200);
                        (accounts[0]["role"] == role).then_some(())
                    });
                });
            }
        });
    }
    assert_eq!(session(&newest).0, 401);

    provider.remove_user("ann").unwrap();
    until("both sessions end", || {
        (session(&first).0 == 401 && session(&second).0 == 401).then_some(())
    });
    assert_eq!(session(&vic).1[0]["role"], "viewer");
}

#[test]
fn a_session_outlasts_a_recheck_between_the_two_halves_of_another_login() {
    let broker = Broker::start(json!({}));
    let provider = broker.with_provider(&broker.address().to_string(), "1h");
    share_refresh_tokens(&broker);
    let first = broker.log_in_at(&provider, "ann");
    let login = code_login(&broker, &provider, "ann");
    outdate_groups(&broker);
    provider.revoke_refresh_tokens().unwrap();
    let logged_bytes = provider.log().len();
    let recheck = std::thread::spawn(move || session(&first).0);
    until("the provider to reject the old token", || {
        (provider.log().len() > logged_bytes).then_some(())
    });
    let second = broker.visitor().call("POST", "login/code", &login);
    assert_eq!((second.status, recheck.join().unwrap()), (200, 200));
}

#[test]
fn a_login_whose_token_is_already_revoked_replaces_no_shared_token() {
    let broker = Broker::start(json!({}));
    let provider = broker.with_provider(&broker.address().to_string(), "1h");
    share_refresh_tokens(&broker);
    let first = broker.log_in_at(&provider, "ann");
    let login = code_login(&broker, &provider, "ann");
    provider.revoke_tokens_of_new_logins().unwrap();
    let overtaken = broker.visitor().call("POST", "login/code", &login);
    outdate_groups(&broker);
    assert_eq!((overtaken.status, session(&first).0), (401, 200));
}

#[test]
fn a_stopping_broker_stores_the_refresh_token_that_it_has_asked_for() {
    let broker = Broker::start(json!({}));
    let mut provider = broker.with_provider(&broker.address().to_string(), "1s");
    let ann = broker.log_in_at(&provider, "ann");
    provider.pause();
    std::thread::sleep(std::time::Duration::from_millis(1_100));
    let tab = second_tab(&broker, &ann);
    let request = std::thread::spawn(move || session(&tab).0);
    until("the recheck", || {
        provider.has_waiting_client().unwrap().then_some(())
    });
    broker.process(|it| it.signal(Signal::SIGTERM));
    until("the broker to wait", || {
        assert!(broker.process(|it| it.ended().is_none()));
        broker.log().contains("waiting for the OIDC").then_some(())
    });
    provider.resume();
    assert!(broker.process(|it| it.wait(PATIENCE)).unwrap().success());
    broker.run();
    assert_eq!(request.join().unwrap(), 200);
    outdate_groups(&broker);
    assert_eq!(session(&ann).0, 200);
}

#[test]
fn requests_that_wait_for_a_hanging_provider_fail_together() {
    let broker = Broker::start(json!({}));
    let mut provider = broker.with_provider(&broker.address().to_string(), "1h");
    let vic = broker.log_in_at(&provider, "vic");
    share_refresh_tokens(&broker);
    let [first, second] = ["ann"; 2].map(|it| broker.log_in_at(&provider, it));
    outdate_groups(&broker);
    // The broker now has the provider's description, so only the token endpoint hangs.
    let _ = broker.code_for(&provider, "vic");
    provider.pause();
    let tabs = [second_tab(&broker, &vic), vic, first, second];
    let read_session = |tab: Client| tab.call("GET", "session", &Value::Null);
    for request in tabs.map(|tab| std::thread::spawn(move || read_session(tab))) {
        let error = request.join().unwrap().expect(503).to_string();
        assert!(error.contains("login provider is unavailable"), "{error}");
    }
    provider.resume();
    let log = broker.log();
    assert_eq!(log.matches("the token endpoint").count(), 2, "{log}");
    let mut suspended = log.lines().filter(|it| it.contains("suspending a session"));
    assert!(suspended.any(|it| it.contains("vic@example.org")), "{log}");
}

#[test]
fn an_email_address_matches_in_any_case_but_a_group_does_not() {
    let broker = Broker::start(json!({}));
    let provider = broker.with_provider(&broker.address().to_string(), "1h");
    let admins = ["Ann@Example.org", "ACME-admins"];
    let account = json!({"name": "acme", "tenant": "acme", "admins": admins});
    for (claim, expected) in [("email", 200), ("groups", 403)] {
        broker.configure(json!({"oidc": {"groups_claim": claim}, "accounts": [account]}));
        broker.restart();
        let login = code_login(&broker, &provider, "ann");
        let reply = broker.visitor().call("POST", "login/code", &login);
        assert_eq!(reply.status, expected, "{claim}");
    }
}

#[test]
fn a_code_works_once_and_only_for_whoever_started_the_login() {
    let broker = Broker::start(json!({}));
    let provider = broker.with_provider(&broker.address().to_string(), "1h");
    let redeem = |code: &str, verifier: &str| {
        broker
            .visitor()
            .call(
                "POST",
                "login/code",
                &json!({"code": code, "code_verifier": verifier}),
            )
            .status
    };
    assert_eq!(
        redeem(
            &broker.code_for(&provider, "ann"),
            &VERIFIER.replace("43", "44")
        ),
        401
    );
    let code = broker.code_for(&provider, "ann");
    assert_eq!(
        [
            redeem(&code, VERIFIER),
            redeem(&code, VERIFIER),
            redeem(&code, "")
        ],
        [200, 401, 401]
    );
}

#[test]
fn offline_access_is_asked_for_with_consent() {
    let broker = Broker::start(json!({}));
    let _provider = broker.with_provider(&broker.address().to_string(), "1h");
    for (scopes, prompt_consent, expected) in [
        ("offline_access", true, true),
        ("offline_access", false, false),
        ("email", true, false),
    ] {
        broker.configure(json!({"oidc": {"scopes": [scopes], "prompt_consent": prompt_consent}}));
        broker.restart();
        let request = json!({"code_challenge": "x".repeat(43), "state": "x"});
        let url = broker
            .visitor()
            .call("POST", "login/oidc", &request)
            .expect(200)["url"]
            .to_string();
        assert_eq!(url.contains("prompt=consent"), expected, "{url}");
    }
}

#[test]
fn the_login_page_gets_further_parameters_but_none_that_the_broker_sets() {
    let broker = Broker::start(json!({}));
    let _provider = broker.with_provider(&broker.address().to_string(), "1h");
    let parameters =
        json!({"access_type": "offline", "prompt": "consent login", "hd": "a&state=b"});
    let oidc = json!({"scopes": ["offline_access"], "authorization_parameters": parameters});
    broker.configure(json!({"oidc": oidc}));
    broker.restart();
    let request = json!({"code_challenge": "x".repeat(43), "state": "x"});
    let started = broker.visitor().call("POST", "login/oidc", &request);
    let url = started.expect(200)["url"].to_string();
    for expected in [
        "&access_type=offline",
        "&prompt=consent+login",
        "&hd=a%26state%3Db",
    ] {
        assert!(url.contains(expected), "{url}");
    }
    assert_eq!(url.matches("prompt=").count(), 1, "{url}");

    broker.stop();
    broker.configure(json!({"oidc": {"authorization_parameters": {"redirect_uri": "x"}}}));
    broker.refuses_to_start("is reserved for the broker");
}
