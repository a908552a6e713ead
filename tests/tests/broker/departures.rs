//! What becomes of the credentials and API tokens of a person who leaves, with a real OIDC provider.

use harness::broker::{Broker, Client, Machine, VERIFIER, Verb, until};
use serde_json::{Value, json};

const SHOP: &str = "accounts/acme/clusters/shop";

/// Creates a credential, an API token, and a credential of that token. Returns the token's client.
fn equip(broker: &Broker, person: &Client, name: &str) -> Client {
    let pipeline = broker.with_api_token(person, name, &json!({"role": "admin"}));
    for (client, credential) in [(person, name.to_owned()), (&pipeline, format!("{name}-ci"))] {
        let path = format!("{SHOP}/credentials/{credential}");
        client.call("PUT", &path, &json!({})).expect(200);
    }
    pipeline
}

#[track_caller]
fn until_credentials_are(owner: &Client, expected: &[&str]) {
    until(&format!("the credentials {expected:?}"), || {
        let listed = owner.call("GET", &format!("{SHOP}/credentials"), &Value::Null);
        let listed = listed.expect(200)["credentials"].take();
        let names = listed.as_array().unwrap().iter().map(|it| &it["name"]);
        names.eq(expected).then_some(())
    });
}

fn status(client: &Client) -> u16 {
    client.call("GET", "session", &Value::Null).status
}

#[test]
fn what_a_person_has_created_ends_with_their_rights_but_not_with_their_session() {
    let broker = Broker::start(json!({}));
    let provider = broker.with_provider(&broker.address().to_string(), "1s");
    let name_admins = |groups: &[&str]| {
        let account = json!({"name": "acme", "password_file": "password", "admins": groups, "viewers": ["acme-staff"]});
        broker.configure(json!({"accounts": [account]}));
        broker.restart();
    };
    name_admins(&["acme-admins", "contractors"]);
    let owner = broker.log_in("acme");
    owner.call("PUT", SHOP, &json!({})).expect(200);
    owner.reaches(SHOP, "healthy");
    let [(ann, of_ann), (_, of_bob), (_, of_cy), (dan, of_dan)] = [
        ("ann", "acme-admins"),
        ("bob", "acme-admins"),
        ("cy", "contractors"),
        ("dan", "acme-admins"),
    ]
    .map(|(name, group)| {
        provider.set_user(name, &["everyone", group]).unwrap();
        let person = broker.log_in_at(&provider, name);
        let pipeline = equip(&broker, &person, name);
        (person, pipeline)
    });

    // Ann becomes a viewer, which her next request shows.
    provider
        .set_user("ann", &["everyone", "acme-staff"])
        .unwrap();
    until("Ann's token to end", || {
        assert_eq!(status(&ann), 200);
        (status(&of_ann) == 401).then_some(())
    });
    until_credentials_are(&owner, &["bob", "bob-ci", "cy", "cy-ci", "dan", "dan-ci"]);

    provider.revoke_refresh_tokens().unwrap();
    until("Dan's session to end", || {
        (status(&dan) == 401).then_some(())
    });

    // Bob has left his group, and tries to log in.
    provider.set_user("bob", &["everyone", "alumni"]).unwrap();
    let login = json!({"code": broker.code_for(&provider, "bob"), "code_verifier": VERIFIER});
    broker
        .visitor()
        .call("POST", "login/code", &login)
        .expect(403);
    until_credentials_are(&owner, &["cy", "cy-ci", "dan", "dan-ci"]);

    // The operator removes Cy's group, and Cy makes no further request.
    name_admins(&["acme-admins"]);
    owner.disconnect();
    until_credentials_are(&owner, &["dan", "dan-ci"]);
    assert_eq!([&of_bob, &of_cy, &of_dan].map(status), [401, 401, 200]);

    // Dan is deleted at the provider, of which the broker learns nothing.
    provider.remove_user("dan").unwrap();
    let machine = Machine::logged_in(&broker);
    machine.ok("gatehouse credential create shop own --output own");
    let failing = broker.world.fail(Verb::Apply, "", "step");
    machine.fails("gatehouse create broken", "failed");
    drop(failing);
    machine.ok("gatehouse offboard Dan@example.org --yes");
    until_credentials_are(&owner, &["own"]);
    assert_eq!(status(&of_dan), 401);
}

#[test]
fn a_locked_account_has_no_access_unless_people_administer_it() {
    let broker = Broker::start(json!({}));
    let _provider = broker.with_provider(&broker.address().to_string(), "1s");
    let configure = |is_locked: bool, admins: &[&str]| {
        let account = json!({"name": "acme", "password_file": "password", "locked": is_locked, "admins": admins});
        broker.configure(json!({"accounts": [account]}));
        broker.restart();
    };
    configure(false, &[]);
    let owner = broker.log_in("acme");
    let pipeline = broker.with_api_token(&owner, "ci", &json!({"role": "admin"}));
    for (is_locked, admins, expected) in [
        (true, &[][..], [401, 401]),
        (true, &["acme-admins"], [401, 200]),
        // A session that has ended stays ended.
        (false, &[], [401, 200]),
    ] {
        configure(is_locked, admins);
        let clients = [&owner, &pipeline];
        clients.iter().for_each(|it| it.disconnect());
        assert_eq!(clients.map(status), expected, "{is_locked} {admins:?}");
    }
}
