//! The tokens that the broker signs for kubectl, API tokens, and a user's sessions.

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use harness::broker::{Broker, Client, Machine, Verb, until};
use serde_json::{Value, json};

const SHOP: &str = "accounts/acme/clusters/shop";
const TOKENS: &str = "accounts/acme/tokens";

fn start(releases: &[(&str, &str)]) -> Broker {
    let broker = Broker::start(json!({"maintenance": {"check_every": "100ms"}}));
    broker.offer_releases(releases);
    broker
}

fn create(client: &Client, path: &str) -> Value {
    client.call("PUT", path, &json!({})).expect(200);
    client.reaches(path, "healthy")["id"].take()
}

/// The header and the claims of a new token, unless it is a binding's.
fn signed_token(client: &Client, cluster: &str) -> Option<[Value; 2]> {
    let issued = client
        .call("POST", &format!("{cluster}/token"), &Value::Null)
        .expect(200);
    let [header, claims, _] = Vec::from_iter(issued["token"].as_str().unwrap().split('.'))[..]
    else {
        return None;
    };
    Some(
        [header, claims]
            .map(|it| serde_json::from_slice(&URL_SAFE_NO_PAD.decode(it).unwrap()).unwrap()),
    )
}

#[test]
fn a_token_names_its_user_and_its_cluster_and_needs_no_job() {
    let broker = start(&[("1.32.0", "with-tokens")]);
    let provider = broker.with_provider(&broker.address().to_string(), "1h");
    let account = broker.log_in("acme");
    let id = create(&account, SHOP);
    let lab = "accounts/acme/clusters/lab";
    create(&account, lab);
    let _hosts_hang = [Verb::Grant, Verb::Check].map(|it| broker.world.block(it, ""));
    let pipeline = broker.with_api_token(&account, "ci", &json!({}));
    for (client, name, groups) in [
        (
            &broker.log_in_at(&provider, "ann"),
            "user:ann@example.org",
            json!(["group:acme-admins", "admins"]),
        ),
        (
            &broker.log_in_at(&provider, "vic"),
            "user:vic@example.org",
            json!(["group:acme-staff", "viewers"]),
        ),
        (&account, "account:acme", json!(["admins"])),
        (&pipeline, "token:ci", json!(["viewers"])),
    ] {
        let [_, claims] = signed_token(client, SHOP).unwrap();
        assert_eq!(
            [&claims["sub"], &claims["groups"], &claims["aud"]],
            [&json!(name), &groups, &id]
        );
        assert_eq!(
            claims["exp"].as_u64().unwrap() - claims["iat"].as_u64().unwrap(),
            if name == "token:ci" { 45 } else { 600 }
        );
    }
    let [of_shop, of_lab] =
        [SHOP, lab].map(|it| signed_token(&account, it).unwrap()[0]["kid"].take());
    assert_ne!(of_shop, of_lab);
    assert_eq!(broker.world.state().count(Verb::Grant, ""), 0);
}

#[test]
fn an_old_cluster_gets_signed_tokens_only_when_its_api_servers_restart_anyway() {
    let old = ("1.32.0", "");
    let broker = start(&[old]);
    let user = broker.log_in("acme");
    create(&user, SHOP);
    let upgrade = || {
        user.call("PATCH", SHOP, &json!({"upgrade": true}))
            .expect(200);
        user.reaches(SHOP, "healthy");
    };
    assert_eq!(signed_token(&user, SHOP), None);

    let file = broker.directory().join("plans.yaml");
    let mut plans: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    let same_kubernetes =
        json!({"kubernetes": "1.32.0", "version": "1.32.1", "bundle": "with-tokens.tar"});
    plans["releases"]
        .as_array_mut()
        .unwrap()
        .push(same_kubernetes);
    fs::write(&file, plans.to_string()).unwrap();
    broker.restart();
    upgrade();
    assert_eq!(signed_token(&user, SHOP), None);

    broker.offer_releases(&[old, ("1.32.2", "with-tokens")]);
    let failing = broker.world.fail(Verb::Apply, "", "step");
    user.call("PATCH", SHOP, &json!({"upgrade": true}))
        .expect(200);
    failing.wait_for_hit();
    assert_eq!(
        signed_token(&user, SHOP),
        None,
        "no master may have the key yet"
    );
    drop(failing);
    until("the end of that update", || {
        (user.call("GET", SHOP, &Value::Null).body["state"] != "updating").then_some(())
    });
    upgrade();
    assert!(signed_token(&user, SHOP).is_some());
}

#[test]
fn an_api_token_is_shown_once_and_listed_with_its_last_use() {
    let broker = start(&[("1.32.0", "with-tokens")]);
    let machine = Machine::logged_in(&broker);
    machine.ok("gatehouse api-token create ci --role admin --cluster 'pr-*' --expires 1d >ci");
    machine.fails(
        "gatehouse api-token create ci --role admin",
        "cannot be shown again",
    );
    machine.fails(
        "gatehouse api-token create x --role admin --expires 400d",
        "from 10m to 365d",
    );
    machine.fails(
        "gatehouse api-token create x --role admin --cluster 'a*b'",
        "neither a cluster's name nor a prefix",
    );
    assert_eq!(
        machine.json("gatehouse api-token list")[0]["last_used"],
        Value::Null
    );

    let token = machine.ok("cat ci");
    let pipeline = Machine::new(&broker);
    let login = format!(
        "gatehouse login {} --ca ca.pem --token-stdin",
        broker.address()
    );
    pipeline.fails(&format!("echo password | {login}"), "has no API token");
    // A second login with the token, and a logout, leave it valid.
    let log_in = format!("printf '{}\\r\\n' | {login}", token.trim());
    pipeline.ok(&format!("{log_in}; {log_in}; gatehouse logout; {log_in}"));
    pipeline.ok("gatehouse create pr-7; gatehouse token pr-7; gatehouse delete pr-7 --yes");
    pipeline.fails("gatehouse create shop", "limited to other clusters");
    pipeline.fails(
        "gatehouse undelete pr-7 --as shop",
        "limited to other clusters",
    );
    assert_eq!(
        machine.json("gatehouse history pr-7")[0]["requested_by"],
        "token ci"
    );

    let listed = machine.json("gatehouse api-token list");
    assert!(listed[0]["last_used"].is_string());
    let secret = token.trim().rsplit('_').next().unwrap();
    assert!(!listed.to_string().contains(secret) && !broker.log().contains(secret));
    assert!(broker.log().contains("token acme/ci"));
    broker.restart();
    pipeline.ok("gatehouse list");
    machine.ok("gatehouse api-token revoke ci --yes");
    pipeline.fails(
        "gatehouse list",
        "the API token is wrong, revoked or expired",
    );
}

#[test]
fn the_operator_revokes_an_accounts_api_tokens_with_its_bindings() {
    let broker = start(&[("1.32.0", "")]);
    let admin = broker.log_in("acme");
    let all = Vec::from_iter(
        (0..100).map(|it| broker.with_api_token(&admin, &format!("t{it}"), &json!({}))),
    );
    admin
        .call("POST", &format!("{TOKENS}/more"), &json!({}))
        .expect(422);
    let other = broker.log_in("platform");
    let kept = other
        .call("POST", "accounts/platform/tokens/t0", &json!({}))
        .expect(200);
    let (succeeded, output) = broker.fleet("unbind --account acme --yes");
    assert!(succeeded, "{output}");
    for pipeline in [&all[0], &all[99]] {
        pipeline.call("GET", "session", &Value::Null).expect(401);
    }
    broker
        .with_token(kept["token"].as_str().unwrap())
        .call("GET", "session", &Value::Null)
        .expect(200);
}

#[test]
fn a_user_lists_and_ends_only_their_own_sessions() {
    let broker = start(&[("1.32.0", "")]);
    let [laptop, lost, third] = [(); 3].map(|()| Machine::logged_in(&broker));
    let other = broker.log_in("platform");
    let sessions = laptop.json("gatehouse session list");
    let field = |name: &str| {
        Value::from_iter(
            sessions
                .as_array()
                .unwrap()
                .iter()
                .map(|it| it[name].clone()),
        )
    };
    assert_eq!(field("current"), json!([false, false, true]));
    assert!(
        sessions[0]["user_agent"]
            .as_str()
            .unwrap()
            .starts_with("gatehouse/")
    );

    let id = sessions[1]["id"].as_str().unwrap();
    other
        .call("DELETE", &format!("sessions/{id}"), &Value::Null)
        .expect(404);
    lost.ok("gatehouse list");
    laptop.ok(&format!("gatehouse session end {id}"));
    lost.fails("gatehouse list", "your session has ended");
    third.ok("gatehouse list");
    laptop.ok("gatehouse session end --others; gatehouse list");
    third.fails("gatehouse list", "your session has ended");
    other.call("GET", "session", &Value::Null).expect(200);
}

#[test]
fn a_credential_lists_everybody_who_has_it() {
    let broker = start(&[("1.32.0", "")]);
    let account = broker.log_in("acme");
    create(&account, SHOP);
    let pipeline = broker.with_api_token(&account, "ci", &json!({"role": "admin"}));
    let path = format!("{SHOP}/credentials/deploy");
    account.call("PUT", &path, &json!({})).expect(200);
    pipeline.call("PUT", &path, &json!({})).expect(200);
    for client in [&account, &pipeline] {
        client.call("GET", &path, &Value::Null).expect(200);
    }
    let listed = account
        .call("GET", &format!("{SHOP}/credentials"), &Value::Null)
        .expect(200);
    assert_eq!(
        listed["credentials"][0]["downloaded_by"],
        json!(["token ci"])
    );
}

#[test]
fn a_member_only_logs_in() {
    let broker = start(&[("1.32.0", "with-tokens")]);
    let admin = broker.log_in("acme");
    let order = json!({"parameters": {"domains": ["private.shop.example"]}});
    admin.call("PUT", SHOP, &order).expect(200);
    assert!(
        admin
            .reaches(SHOP, "healthy")
            .to_string()
            .contains("private.shop")
    );
    let member = broker.with_api_token(&admin, "web", &json!({"role": "member"}));
    assert_eq!(
        signed_token(&member, SHOP).unwrap()[1]["groups"],
        json!(["members"])
    );
    for path in [SHOP, "accounts/acme/clusters"] {
        let seen = member
            .call("GET", path, &Value::Null)
            .expect(200)
            .to_string();
        assert!(seen.contains("healthy"), "{seen}");
        assert!(
            !seen.contains("private.shop") && !seen.contains("requested_by"),
            "{seen}"
        );
    }
    for part in ["logs", "volumes", "traffic", "credentials"] {
        let refusal = member
            .call("GET", &format!("{SHOP}/{part}"), &Value::Null)
            .expect(403);
        assert!(
            refusal.to_string().contains("a member of the account acme"),
            "{refusal}"
        );
    }
    member.call("DELETE", SHOP, &Value::Null).expect(403);
}

#[test]
fn a_groups_role_ends_at_its_clusters() {
    let broker = start(&[("1.32.0", "with-tokens")]);
    let provider = broker.with_provider(&broker.address().to_string(), "1h");
    broker.configure(json!({"accounts": [{
        "name": "acme", "password_file": "password", "admins": ["testers"], "members": ["contractors"],
        "clusters": {"testers": ["pr-*"], "contractors": ["shop"]},
    }]}));
    broker.restart();
    let (owner, lab, preview) = (
        broker.log_in("acme"),
        "accounts/acme/clusters/lab",
        "accounts/acme/clusters/pr-1",
    );
    create(&owner, SHOP);
    create(&owner, lab);
    provider
        .set_user("tess", &["testers", "contractors"])
        .unwrap();
    let tess = broker.log_in_at(&provider, "tess");
    create(&tess, preview);
    for (path, role, groups) in [
        (preview, "admin", ["group:testers", "admins"]),
        (SHOP, "member", ["group:contractors", "members"]),
    ] {
        assert_eq!(
            signed_token(&tess, path).unwrap()[1]["groups"],
            json!(groups)
        );
        assert_eq!(
            tess.call("GET", path, &Value::Null).expect(200)["role"],
            role
        );
    }
    let listed = tess
        .call("GET", "accounts/acme/clusters", &Value::Null)
        .expect(200);
    let names = listed["clusters"].as_array().unwrap().iter();
    assert_eq!(
        Value::from_iter(names.map(|it| it["name"].clone())),
        json!(["pr-1", "shop"])
    );
    for (method, path, body) in [
        ("GET", lab.to_owned(), Value::Null),
        ("POST", format!("{lab}/token"), Value::Null),
        ("DELETE", SHOP.to_owned(), Value::Null),
        (
            "POST",
            format!("{preview}/undelete"),
            json!({"name": "shop"}),
        ),
        ("POST", format!("{TOKENS}/wider"), json!({"role": "admin"})),
        ("GET", TOKENS.to_owned(), Value::Null),
    ] {
        assert_eq!(
            tess.call(method, &path, &body).status,
            403,
            "{method} {path}"
        );
    }
}

#[test]
fn a_revoked_api_token_takes_its_credentials_along_unless_they_are_kept_by_name() {
    let broker = start(&[("1.32.0", "with-tokens")]);
    let admin = broker.log_in("acme");
    let id = create(&admin, SHOP);
    let new_token = || broker.with_api_token(&admin, "ci", &json!({"role": "admin"}));
    let pipeline = new_token();
    for (client, name) in [
        (&pipeline, "deploy"),
        (&pipeline, "monitor"),
        (&admin, "own"),
    ] {
        client
            .call("PUT", &format!("{SHOP}/credentials/{name}"), &json!({}))
            .expect(200);
    }
    let listed =
        || admin.call("GET", TOKENS, &Value::Null).expect(200)["tokens"][0]["credentials"].take();
    let revoke = |query: &str| admin.call("DELETE", &format!("{TOKENS}/ci{query}"), &Value::Null);
    revoke("?keep=shop/moniter").expect(400);
    pipeline.call("GET", SHOP, &Value::Null).expect(200);
    assert_eq!(listed(), json!(["shop/deploy", "shop/monitor"]));

    revoke("?keep=shop/monitor").expect(204);
    pipeline.call("GET", SHOP, &Value::Null).expect(401);
    until("the cluster has two credentials", || {
        (broker
            .world
            .state()
            .cluster(id.as_str().unwrap())
            .credentials
            .len()
            == 2)
            .then_some(())
    });
    // A later token of the same name does not inherit the kept one.
    new_token();
    assert_eq!(listed(), json!([]));
    revoke("").expect(204);
    for (name, is_valid) in [("deploy", false), ("monitor", true), ("own", true)] {
        let reply = admin.call("GET", &format!("{SHOP}/credentials/{name}"), &Value::Null);
        assert_eq!(reply.status == 200, is_valid, "{name}");
    }
}
