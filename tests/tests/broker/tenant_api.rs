//! The API under `gatehouse` and the console.

use std::collections::BTreeSet;

use harness::broker::{Broker, Client, PASSWORD, Verb};
use serde_json::{Value, json};

const CLUSTERS: &str = "accounts/acme/clusters";
const SHOP: &str = "accounts/acme/clusters/shop";

/// A new cluster is healthy after its first check.
fn start(mut settings: Value) -> Broker {
    settings["maintenance"] = json!({"check_every": "100ms"});
    Broker::start(settings)
}

fn get(client: &Client, path: &str) -> Value {
    client.call("GET", path, &Value::Null).expect(200)
}

fn create(client: &Client, order: &Value) -> Value {
    client.call("PUT", SHOP, order).expect(200);
    client.reaches(SHOP, "healthy")
}

/// Every operation of the served description, with a path that names existing objects, and a valid body.
fn operations(document: &Value) -> Vec<(String, String, Value, &Value)> {
    let mut all = Vec::new();
    for (template, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let mut path = template.strip_prefix("/v1/").unwrap().to_owned();
            for parameter in operation["parameters"]
                .as_array()
                .into_iter()
                .flatten()
                .filter(|it| it["in"] == "path")
            {
                path = path.replace(
                    &format!("{{{}}}", parameter["name"].as_str().unwrap()),
                    parameter["example"].as_str().unwrap(),
                );
            }
            assert!(!path.contains('{'), "{path}");
            let body = if operation["requestBody"].is_null() {
                Value::Null
            } else {
                json!({})
            };
            all.push((method.to_uppercase(), path, body, operation));
        }
    }
    all
}

#[test]
fn every_route_refuses_another_tenant_a_viewer_and_a_visitor() {
    let broker = start(json!({}));
    let provider = broker.with_provider(&broker.address().to_string(), "1h");
    let (admin, viewer, other) = (
        broker.log_in_at(&provider, "ann"),
        broker.log_in_at(&provider, "vic"),
        broker.log_in("platform"),
    );
    let id = create(
        &admin,
        &json!({"parameters": {"domains": ["www.shop.example"]}}),
    )["id"]
        .clone();
    admin
        .call("PUT", &format!("{SHOP}/credentials/ci"), &json!({}))
        .expect(200);
    let token_with = |name, request| broker.with_api_token(&admin, name, &request);
    let admin_token = token_with(
        "admin",
        json!({"role": "admin", "clusters": ["lab", "sh*"]}),
    );
    let viewer_token = token_with("viewer", json!({}));
    let member_token = token_with("member", json!({"role": "member"}));
    let elsewhere = token_with(
        "elsewhere",
        json!({"role": "admin", "clusters": ["sho", "shop-*"]}),
    );
    let revoked = token_with("revoked", json!({"role": "admin"}));
    admin
        .call("DELETE", "accounts/acme/tokens/revoked", &Value::Null)
        .expect(204);
    let secret = admin_token.headers.rsplit('_').next().unwrap().trim();
    let renamed = broker.with_token(&format!("gatehouse-token_acme_viewer_{secret}"));
    let moved = broker.with_token(&format!("gatehouse-token_platform_admin_{secret}"));
    assert_eq!(get(&elsewhere, CLUSTERS)["clusters"], json!([]));
    let state = || {
        (
            get(&admin, "accounts/acme/tokens")["tokens"]
                .as_array()
                .unwrap()
                .len(),
            get(&admin, CLUSTERS),
            get(&admin, &format!("{SHOP}/credentials")),
        )
    };
    let before = state();

    // A browser adds these by itself, also to the requests of a hostile page.
    let token = admin.headers.rsplit(' ').next().unwrap().trim();
    let mut ambient = broker.client().as_account("acme", PASSWORD);
    ambient.headers +=
        &format!("Content-Type: application/json\r\nCookie: session={token}; token={token}\r\n");
    let mut forged = broker.visitor();
    forged.headers += &format!(
        "Authorization: Bearer {}{}\r\n",
        &token[..token.len() - 40],
        "0".repeat(40)
    );

    let document = get(&broker.visitor(), "openapi.json");
    let (mut public, mut for_viewers) = (BTreeSet::new(), BTreeSet::new());
    for (method, path, body, operation) in &operations(&document) {
        let (name, security) = (
            operation["operationId"].as_str().unwrap(),
            &operation["security"][0],
        );
        if *security == json!({}) {
            assert!(path.starts_with("login"), "{name} needs no session");
            public.insert(name);
            continue;
        }
        for client in [
            &broker.visitor(),
            &ambient,
            &forged,
            &revoked,
            &renamed,
            &moved,
        ] {
            assert_eq!(client.call(method, path, body).status, 401, "{name}");
        }
        let needs = |scope: &str| {
            security["session"]
                .as_array()
                .is_some_and(|it| it.contains(&json!(scope)))
        };
        if needs("login") {
            assert_eq!(admin_token.call(method, path, body).status, 403, "{name}");
        }
        if !path.starts_with("accounts/") {
            continue;
        }
        if path.starts_with(SHOP) {
            assert_eq!(elsewhere.call(method, path, body).status, 403, "{name}");
        }
        let of_other = path.replace("/acme/", "/platform/");
        assert_eq!(
            admin_token.call(method, &of_other, body).status,
            404,
            "{name}"
        );
        let absent = other
            .call(method, &path.replace("/acme/", "/none/"), body)
            .expect(404);
        assert_eq!(
            other.call(method, path, body).expect(404).to_string(),
            absent.to_string().replace("none", "acme"),
            "{name}"
        );
        if !["create_cluster", "create_api_token"].contains(&name) {
            let own = other.call(method, &of_other, body);
            assert!(
                own.status == 404
                    || [&own.body["clusters"], &own.body["tokens"]].contains(&&json!([])),
                "{name}: {own:?}"
            );
        }
        let is_refused = member_token.call(method, path, body).status == 403;
        assert_eq!(is_refused, needs("admin") || needs("viewer"), "{name}");
        let reply = viewer.call(method, path, body);
        assert_eq!(
            viewer_token.call(method, path, body).status,
            reply.status,
            "{name}"
        );
        if needs("admin") {
            assert_eq!(reply.status, 403, "{name}");
        } else {
            let text = reply.expect(200).to_string();
            assert!(
                name == "issue_token" || (method == "GET" && !text.contains("secret-token")),
                "{name}: {text}"
            );
            for_viewers.insert(name);
        }
    }
    assert_eq!(
        (public.len(), for_viewers.len()),
        (4, 7),
        "{public:?} {for_viewers:?}"
    );
    assert_eq!(state(), before);
    let credentials = broker
        .world
        .state()
        .cluster(id.as_str().unwrap())
        .credentials
        .clone();
    let roles = BTreeSet::from_iter(
        credentials
            .values()
            .map(|it| (it.1["role"].as_str(), it.1["lifetime_seconds"].as_u64())),
    );
    assert_eq!(
        roles,
        [
            (Some("cluster-admin"), Some(30 * 86_400)),
            (Some("view"), Some(600))
        ]
        .into()
    );

    // The refusals above were for want of a right, not for a mistake in the request.
    for (method, path, body, operation) in operations(&document)
        .iter()
        .filter(|it| it.1.starts_with("accounts/"))
    {
        let takes_token = !operation["security"].to_string().contains("login");
        for client in std::iter::once(&admin).chain(takes_token.then_some(&admin_token)) {
            let status = client.call(method, path, body).status;
            assert!(
                ![400, 401, 403, 405, 415].contains(&status),
                "{method} {path}: {status}"
            );
        }
    }
}

#[test]
fn both_apis_share_clusters_quotas_and_the_audit_log() {
    let broker = start(json!({"quota": {"clusters": 2, "hosts": 4}}));
    let (user, curl) = (
        broker.log_in("acme"),
        broker.client().as_account("acme", PASSWORD),
    );
    curl.create("lab", "single");
    let id = create(&user, &json!({"plan": "clustered"}))["id"].clone();
    assert_eq!(json!(curl.fetch("shop").cluster()), id);
    let list = get(&user, CLUSTERS);
    assert_eq!(
        [
            &list["clusters"][0]["name"],
            &list["clusters"][1]["name"],
            &list["used"]
        ],
        [
            &json!("lab"),
            &json!("shop"),
            &json!({"clusters": 2, "hosts": 4})
        ]
    );
    user.call("PUT", &format!("{CLUSTERS}/third"), &json!({}))
        .expect(422);
    user.call("PATCH", SHOP, &json!({"parameters": {"workers": 3}}))
        .expect(422);
    user.call("PATCH", SHOP, &json!({"parameter": {"workers": 1}}))
        .expect(400);
    user.call("PUT", SHOP, &json!({"plan": "single"}))
        .expect(409);
    user.call("PUT", &format!("{CLUSTERS}/Shop"), &json!({}))
        .expect(400);

    user.call("PUT", &format!("{SHOP}/credentials/ci"), &json!({}))
        .expect(200);
    let kubeconfig = get(&user, &format!("{SHOP}/credentials/ci"))["kubeconfig"].clone();
    assert_eq!(
        curl.fetch("shop/service_bindings/ci").expect(200)["credentials"]["kubeconfig"],
        kubeconfig
    );
    let log = harness::broker::until("the audit log", || {
        Some(broker.log())
            .filter(|it| it.contains("GET /v2/service_instances/shop/service_bindings/ci"))
    });
    for action in [
        "POST /v1/login/password",
        "PUT /v1/accounts/acme/clusters/shop",
        "GET /v1/accounts/acme/clusters/shop/credentials/ci",
    ] {
        assert!(
            log.lines()
                .any(|it| it.contains(action) && it.contains("account acme")),
            "{action}: {log}"
        );
    }
    assert!(
        !log.contains("gatehouse-session_")
            && !log.contains(PASSWORD)
            && !log.contains("secret-token")
    );
}

#[test]
fn a_name_can_be_reused_and_every_deleted_cluster_stays_restorable() {
    let broker = start(json!({}));
    let (user, undelete) = (broker.log_in("acme"), format!("{SHOP}/undelete"));
    let delete = || {
        user.call("DELETE", SHOP, &Value::Null).expect(200);
        user.reaches(SHOP, "deleted")
    };
    let first = create(&user, &json!({}))["id"].as_str().unwrap().to_owned();
    user.call("POST", &undelete, &json!({})).expect(409);
    for _ in 0..2 {
        assert!(delete()["restorable_until"].is_string());
        user.call("POST", &format!("{SHOP}/token"), &Value::Null)
            .expect(409);
        user.call("POST", &undelete, &json!({})).expect(200);
        user.call("POST", &undelete, &json!({})).expect(200);
        assert_eq!(user.reaches(SHOP, "healthy")["id"], first);
    }
    delete();
    user.call("PUT", SHOP, &json!({"parameters": {"size": "large"}}))
        .expect(400);
    assert_eq!(
        get(&user, SHOP)["id"],
        first,
        "a refused order renames nothing"
    );
    assert_ne!(create(&user, &json!({}))["id"], first);

    let (old, renamed) = (
        format!("{SHOP}.{first}/undelete"),
        format!("{CLUSTERS}/old"),
    );
    user.call("POST", &old, &json!({"name": "shop"}))
        .expect(409);
    for _ in 0..2 {
        user.call("POST", &old, &json!({"name": "old"})).expect(200);
    }
    assert_eq!(user.reaches(&renamed, "healthy")["id"], first);
    assert_eq!(get(&user, SHOP)["state"], "healthy");
}

#[test]
fn a_request_that_races_with_a_deletion_is_a_conflict() {
    let broker = start(json!({}));
    let users = [(); 8].map(|()| broker.log_in("acme"));
    let requests = [
        ("PATCH", SHOP.to_owned()),
        ("PUT", format!("{SHOP}/credentials/ci")),
    ];
    for _ in 0..10 {
        create(&users[0], &json!({}));
        let held = broker.world.block(Verb::Destroy, "");
        users[0].call("DELETE", SHOP, &Value::Null).expect(200);
        held.wait_for_hit();
        std::thread::scope(|scope| {
            for (user, (method, path)) in users.iter().zip(requests.iter().cycle()) {
                scope.spawn(move || {
                    for _ in 0..20 {
                        user.call(method, path, &json!({})).expect(409);
                    }
                });
            }
            drop(held);
        });
        users[0].reaches(SHOP, "deleted");
    }
}

#[test]
fn a_purge_under_way_leaves_the_new_holder_of_the_name_alone() {
    let broker = start(json!({"backups": {"undelete_within": "0s"}}));
    broker.world.state().allows_data_loss = true;
    let user = broker.log_in("acme");
    let (held, first) = (
        broker.world.block(Verb::Purge, ""),
        create(&user, &json!({}))["id"].clone(),
    );
    user.call("DELETE", SHOP, &Value::Null).expect(200);
    held.wait_for_hit();
    let second = create(&user, &json!({}))["id"].clone();
    drop(held);
    let old = format!("{SHOP}.{}", first.as_str().unwrap());
    harness::broker::until("the purge", || {
        (user.call("GET", &old, &Value::Null).status == 404).then_some(())
    });
    assert_eq!(get(&user, SHOP)["id"], second);
}

#[test]
fn many_kubectl_processes_share_one_token_and_the_operators_problems_stay_private() {
    let broker = start(json!({}));
    let id = create(&broker.log_in("acme"), &json!({}))["id"]
        .as_str()
        .unwrap()
        .to_owned();
    let users = [(); 8].map(|()| broker.log_in("acme"));
    let tokens = std::thread::scope(|scope| {
        let threads = users.each_ref().map(|it| {
            scope.spawn(|| {
                it.call("POST", &format!("{SHOP}/token"), &Value::Null)
                    .expect(200)
            })
        });
        BTreeSet::from(threads.map(|it| it.join().unwrap()["token"].to_string()))
    });
    assert_eq!(
        (tokens.len(), broker.world.state().count(Verb::Grant, "")),
        (1, 1)
    );
    assert_eq!(
        get(&users[0], &format!("{SHOP}/credentials")),
        json!({"credentials": []})
    );

    broker.world.state().cluster(&id).problems = vec!["10.9.8.7 has no disk".to_owned()];
    let text = users[0].reaches(SHOP, "unhealthy").to_string();
    assert!(
        text.contains("contact the operator")
            && !text.contains("10.9.8.7")
            && !text.contains("198.18."),
        "{text}"
    );
}
