//! What `check` finds before any order.

use harness::servers::openstack::{Api, OpenStack, PASSWORD, Provider, Sdk};
use serde_json::{Value, json};

use super::{assert_fails, direct, request};

/// `check` reports one sentence with each of these texts, in this order, and nothing else.
#[track_caller]
pub(super) fn assert_finds(provider: &Provider, problems: &[&str], warnings: &[&str]) {
    let report = provider.succeed("check", &Value::Null).unwrap();
    for (kind, expected) in [("problems", problems), ("warnings", warnings)] {
        let found = report[kind].as_array().unwrap();
        let mut pairs = found.iter().zip(expected);
        let all_match = pairs.all(|(found, text)| found.as_str().unwrap().contains(text));
        assert!(found.len() == expected.len() && all_match, "{report:#}");
    }
}

pub(super) fn wrong_settings_are_found(cloud: &OpenStack) {
    let mut provider = direct(cloud);
    assert_finds(&provider, &[], &[]);
    let correct = provider.settings.clone();
    provider.settings["image"] = json!("debian-31");
    provider.settings["flavors"] = json!({"small": "swapping", "medium": "tiny", "large": "huge"});
    provider.settings["network"] = json!("notes");
    provider.settings["zones"] = json!(["a", "d"]);
    provider.settings["security_groups"] = json!(["wall"]);
    let problems = [
        "the image debian-31 does not exist",
        "the flavor swapping has swap",
        "the flavor tiny has less than the 4 CPUs",
        "the flavor huge does not exist",
        "the network notes does not exist",
        "the zone d does not exist",
        "the security group wall does not exist",
    ];
    assert_finds(&provider, &problems, &[]);

    provider.settings = correct;
    let closed = json!({"name": "closed"});
    let closed = cloud.member.create(Api::Neutron, "security_group", closed);
    provider.settings["security_groups"] = json!([closed.unwrap()]);
    provider.settings["flavors"] = json!({"small": "cramped"});
    assert_finds(&provider, &["admits SSH"], &["has only 10 GB"]);
    provider.settings["flavors"] = json!({});
    provider.settings["security_groups"] = json!(["default"]);
    assert_finds(&provider, &["the security group default would admit"], &[]);
    let changes = provider.proxy.requests().into_iter();
    let changes = changes.filter(|it| !it.starts_with("GET ") && !it.contains("/auth/tokens"));
    assert_eq!(Vec::from_iter(changes), [""; 0]);
}

pub(super) fn wrong_credentials_are_found(cloud: &OpenStack) {
    let mut provider = direct(cloud);
    let correct = provider.clouds.clone();
    let path = format!("/users/{}/application_credentials", cloud.member.id);
    let body = json!({"application_credential": {"name": "gatehouse", "secret": PASSWORD}});
    let created = cloud.member.send("POST", Api::Keystone, &path, body);
    let auth = json!({
        "auth_url": provider.proxy.auth_url(),
        "application_credential_id": created.unwrap()["application_credential"]["id"],
        "application_credential_secret": PASSWORD,
    });
    let application = json!({"auth": auth, "auth_type": "v3applicationcredential"});
    for sdk in [Sdk::Debian12, Sdk::Debian13] {
        provider.sdk = sdk;
        provider.clouds = json!({"clouds": {"one": application}}).to_string();
        assert_finds(&provider, &[], &[]);
        provider.clouds = json!({"clouds": {"one": application, "two": application}}).to_string();
        assert_finds(&provider, &["has several clouds"], &[]);
        let with = |field: &str, value: Value| {
            let mut entry = application.clone();
            entry[field] = value;
            json!({"clouds": {"one": entry}}).to_string()
        };
        provider.clouds = with("cacert", json!("/mnt/clouds.yaml"));
        assert_finds(&provider, &["name it in `openstack.ca`"], &[]);
        provider.clouds = with("verify", json!(false));
        assert_finds(&provider, &[], &["turns off the verification"]);
        provider.clouds = correct.replace(PASSWORD, &format!("{PASSWORD}s"));
        assert_finds(&provider, &["Keystone rejects the login"], &[]);
        provider.clouds = correct.replace("\"one\"", "\"two\"");
        assert_finds(&provider, &["no Glance", "no Nova", "no Neutron"], &[]);
        provider.clouds = format!("clouds:\n\tpassword: {PASSWORD}");
        assert_finds(&provider, &["is not a valid clouds.yaml in line 2"], &[]);
        provider.clouds = format!("export OS_PASSWORD={PASSWORD}");
        assert_finds(&provider, &["is an openrc script"], &[]);
        provider.clouds = application.to_string();
        assert_finds(&provider, &["has no entry under `clouds:`"], &[]);
        provider.clouds = correct.replace(&format!(r#""password":"{PASSWORD}","#), "");
        assert_finds(&provider, &["has no `auth.password`"], &[]);
        provider.clouds = with("regions", json!(["one", "two"]));
        assert_finds(
            &provider,
            &["but also for two: set `openstack.region`"],
            &[],
        );
        provider.settings["region"] = json!("one");
        assert_finds(&provider, &[], &[]);
        provider.settings["region"] = Value::Null;
    }
}

pub(super) fn unfit_networks_are_found(cloud: &OpenStack) {
    let mut provider = direct(cloud);
    let create = |fields| cloud.member.create(Api::Neutron, "network", fields);
    provider.settings["network"] = create(json!({"name": "twin", "mtu": 1300})).unwrap().into();
    assert_finds(&provider, &["an MTU of 1300", "has no IPv4 subnet"], &[]);
    create(json!({"name": "twin", "port_security_enabled": false})).unwrap();
    provider.settings["network"] = json!("twin");
    assert_finds(&provider, &["the network name twin is ambiguous"], &[]);

    create(json!({"name": "open", "port_security_enabled": false})).unwrap();
    provider.settings["network"] = json!("open");
    let text = "has port security disabled";
    assert_finds(&provider, &[text], &[]);
    assert_fails(&provider, "acquire", &request("open-1", &[]), 1, text);
}
