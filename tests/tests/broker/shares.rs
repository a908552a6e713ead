//! Each tenant's share of the broker's lanes, API, pool, store and backups.

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::broker::{Action, Broker, Client, Moment, PASSWORD, SERVICE, Verb, until};
use harness::clients::http1::TlsClient;
use harness::program;
use harness::tool::Tool;
use serde_json::{Value, json};

use crate::pressure::{self, QUIET, account, request_backup};

#[test]
fn three_tenants_whose_clusters_hang_in_every_lane_stop_no_task_of_a_fourth() {
    let broker = pressure::start(json!({}));
    let clusters = pressure::fill_quotas(&broker);
    let _hanging = pressure::fill_lanes(&broker, &clusters, Action::Wait);
    let quiet = account(&broker, QUIET);
    let name = quiet.create("shop", "single");
    quiet.create_binding("shop", "ci");
    request_backup(&quiet, "shop");
    quiet.succeeds("shop");
    "harmless".clone_into(&mut broker.world.state().cluster(&name).drift);
    broker.world.wait("a check and a repair", |state| {
        state.cluster(&name).drift == "none"
    });
}

#[test]
fn a_cluster_that_hangs_leaves_its_tenants_share_of_bindings_to_the_others() {
    let broker = Broker::start(json!({}));
    let api = broker.client();
    let stuck = api.create("stuck", "single");
    api.create("shop", "single");
    let hook = broker.world.block(Verb::Grant, &stuck);
    // Each request waits some seconds for its result.
    std::thread::scope(|scope| {
        for binding in ["a", "b", "c", "d"] {
            let api = broker.client();
            scope.spawn(move || api.bind("stuck", binding, json!({})).expect(202));
        }
    });
    hook.wait_for_hit();
    api.create_binding("shop", "ci");
    assert_eq!(hook.hits(), 1);
}

#[test]
fn a_released_host_counts_against_its_tenant_until_it_is_clean() {
    let broker = pressure::start(json!({"quota": {"clusters": 2, "hosts": 1}}));
    let pipeline = account(&broker, "a");
    pipeline.create("job-1", "single");
    pipeline.deprovision("job-1").expect(202);
    pipeline.wait("job-1");
    pipeline.provision("job-2", "single", json!({})).expect(202);
    let failed = pipeline.wait("job-2");
    assert!(
        failed["description"]
            .as_str()
            .unwrap()
            .contains("await reinstallation"),
        "{failed}"
    );
    account(&broker, QUIET).create("shop", "single");
    let provisioner = Tool::new(program::binary("provisioner").unwrap().to_str().unwrap());
    let mark_clean = provisioner.args(["pool", "--file", "pool.yaml", "mark-clean", "h1"]);
    mark_clean.folder(broker.directory()).succeed().unwrap();
    pipeline.deprovision("job-2").expect(202);
    pipeline.wait("job-2");
    pipeline.create("job-3", "single");
}

#[test]
fn an_oversized_token_is_not_stored() {
    let broker = Broker::start(json!({}));
    let api = broker.client();
    api.create("shop", "single");
    broker.world.state().token_padding = 16_000;
    api.create_binding("shop", "large");
    broker.world.state().token_padding = 17_000;
    api.bind("shop", "oversized", json!({})).expect(202);
    let failed = api.wait("shop/service_bindings/oversized");
    assert!(
        failed["description"]
            .as_str()
            .unwrap()
            .contains("more than 16 KiB"),
        "{failed}"
    );
}

#[test]
fn the_leftovers_of_a_failed_backup_count_against_its_tenant() {
    let broker =
        Broker::start(json!({"backups": {"every": "24h", "quota": "1MiB", "total_quota": "1MiB"}}));
    let backups = broker.world.backups();
    let fails = broker.world.hook(move |step| {
        if (step.verb, step.moment) != (Verb::Backup, Moment::During) {
            return Action::Proceed;
        }
        fs::write(
            backups.join(&step.cluster).join("volume-data"),
            vec![0; 2 << 20],
        )
        .unwrap();
        Action::Fail("rejected")
    });
    let api = broker.client();
    let name = api.create("shop", "single");
    request_backup(&api, "shop");
    assert_eq!(api.wait("shop")["state"], "failed");
    let refusal = api.provision("next", "single", json!({})).expect(422);
    assert!(
        refusal["description"]
            .as_str()
            .unwrap()
            .contains("backups take 2 MiB"),
        "{refusal}"
    );
    broker.client().as_tenant("other").create("other", "single");
    drop(fails);
    fs::remove_file(broker.world.backups().join(name).join("volume-data")).unwrap();
    request_backup(&api, "shop");
    api.succeeds("shop");
    api.create("next", "single");
}

#[test]
fn refused_requests_fill_neither_the_audit_log_nor_another_accounts_part_of_it() {
    let broker = pressure::start(json!({}));
    let flooder = account(&broker, "a");
    for _ in 0..300 {
        flooder
            .provision("shop", "no-such-plan", json!({}))
            .expect(400);
    }
    account(&broker, QUIET)
        .provision("shop", "no-such-plan", json!({}))
        .expect(400);
    let entries = until("the last entry to be filed", || {
        let files = fs::read_dir(broker.directory().join("state/audit-log")).ok()?;
        let text =
            String::from_iter(files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap()));
        let entries = Vec::from_iter(text.lines().flat_map(serde_json::from_str::<Value>));
        entries
            .iter()
            .any(|entry| entry["who"] == "account quiet")
            .then_some(entries)
    });
    // On a slow machine the flood may reach into a second minute.
    assert!((101..=202).contains(&entries.len()), "{}", entries.len());
}

#[test]
fn an_account_has_thirty_two_requests_in_flight() {
    let broker = pressure::start(json!({}));
    let flooder = account(&broker, "a");
    for number in 0..5 {
        flooder.create(&format!("c{number}"), "single");
    }
    let hook = broker.world.block(Verb::Grant, "");
    let status = |account: &Client| account.exchange("GET", "/v2/catalog", "").unwrap().status;
    let users = Vec::from_iter((0..40).map(|_| broker.log_in("a")));
    std::thread::scope(|scope| {
        for (number, user) in users.iter().enumerate() {
            let path = format!("accounts/a/clusters/c{}/credentials/k{number}", number % 5);
            scope.spawn(move || user.call("PUT", &path, &json!({})));
        }
        until("the account to be refused", || {
            (status(&flooder) == 429).then_some(())
        });
        assert_eq!(status(&account(&broker, QUIET)), 200);
        drop(hook);
    });
    assert_eq!(status(&flooder), 200);
}

#[test]
fn only_eight_requests_wait_for_a_cluster_that_hangs() {
    let broker = Broker::start(json!({}));
    broker
        .client()
        .as_account("acme", PASSWORD)
        .create("shop", "single");
    let hook = broker.world.block(Verb::Grant, "");
    let users = Vec::from_iter((0..20).map(|_| broker.log_in("acme")));
    std::thread::scope(|scope| {
        let request = |(number, user): (usize, &Client)| {
            let path = format!("accounts/acme/clusters/shop/credentials/k{number}");
            user.call("PUT", &path, &json!({})).status
        };
        let requests = Vec::from_iter(
            users
                .iter()
                .enumerate()
                .map(|it| scope.spawn(move || request(it))),
        );
        until("twelve responses", || {
            (requests.iter().filter(|it| it.is_finished()).count() >= 12).then_some(())
        });
        drop(hook);
        let statuses = Vec::from_iter(requests.into_iter().map(|it| it.join().unwrap()));
        assert!(
            statuses.contains(&200) && statuses.contains(&503),
            "{statuses:?}"
        );
    });
}

#[test]
fn a_client_that_disconnects_is_in_the_audit_log() {
    let broker = Broker::start(json!({}));
    broker.client().create("shop", "single");
    let hook = broker.world.block(Verb::Grant, "");
    let body = json!({"service_id": SERVICE, "plan_id": "single"}).to_string();
    let credentials = STANDARD.encode(format!("platform:{PASSWORD}"));
    let address = broker.address();
    let mut connection = TlsClient::new(&broker.ca, &[])
        .connect(address, &address.ip().to_string())
        .unwrap();
    let request = format!(
        "PUT /v2/service_instances/shop/service_bindings/unseen HTTP/1.1\r\nHost: broker\r\nAuthorization: Basic {credentials}\r\n\
         X-Broker-API-Version: 2.17\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    connection.send(request).unwrap();
    hook.wait_for_hit();
    drop(connection);
    let is_its_entry =
        |line: &str| line.contains("PUT /v2/service_instances/shop/service_bindings/unseen");
    until("its entry", || {
        broker.log().lines().any(is_its_entry).then_some(())
    });
}
