//! `gatehouse`, against a broker with simulated clusters.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use harness::broker::{Broker, Machine, Verb, until};
use harness::process::Process;
use serde_json::{Value, json};

#[test]
fn an_interrupted_create_is_rerun_and_ends_with_a_context_beside_the_others() {
    let broker = Broker::start(json!({}));
    let machine = Machine::logged_in(&broker);
    machine.ok("mkdir .kube; echo 'contexts: [{name: shop, context: {cluster: mine}}]' >real; ln -s ../real .kube/config");
    let held = broker.world.block(Verb::Apply, "");
    let create = "exec gatehouse create shop --plan clustered --workers 1";
    machine.start(create, " s  ").crash();
    let mut again = machine.start(create, " s  ");
    broker.restart();
    drop(held);
    assert!(
        again.wait(harness::wait::PATIENCE * 4).unwrap().success(),
        "{}",
        again.log()
    );
    assert_eq!(broker.world.state().clusters.len(), 1);

    let (config, name) = (
        machine.kubeconfig(),
        format!("shop.acme@{}", broker.address()),
    );
    assert_eq!(
        (
            &config["contexts"][0]["context"]["cluster"],
            &config["current-context"]
        ),
        (&json!("mine"), &json!(name))
    );
    let plugin = &config["users"][0]["user"]["exec"];
    let arguments = Vec::from_iter(
        plugin["args"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| it.as_str().unwrap()),
    );
    let plugin = format!(
        "{} {}",
        plugin["command"].as_str().unwrap(),
        arguments.join(" ")
    );
    let token =
        || serde_json::from_str::<Value>(&machine.ok(&plugin)).unwrap()["status"]["token"].clone();
    assert_eq!(token(), "secret-token-1");
    assert!(
        !machine
            .ok("test -L .kube/config; cat real")
            .contains("secret-token")
    );
    for file in ["logins.json", "tokens.json"] {
        let mode = fs::metadata(machine.home().join(".config/gatehouse").join(file))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o077, 0, "{file}");
    }

    // With a minute left, the token is renewed if possible, and used if not.
    let age = |seconds| {
        let received = format!("$(($(date +%s) - 600 + {seconds}))");
        machine.ok(&format!(r#"sed -i "s/\(expires_in.: \)[0-9]*/\1600/; s/\(received.: \)[0-9]*/\1{received}/; s/secret-token-1/old/" .config/gatehouse/tokens.json"#))
    };
    age(60);
    broker.kill();
    assert_eq!(token(), "old");
    broker.run();
    assert_eq!(token(), "secret-token-1");
    machine.ok(": >.config/gatehouse/tokens.json");
    assert_eq!(token(), "secret-token-1", "a damaged cache is ignored");

    // The context stays in the file that has it, with its namespace, and that file keeps its owner.
    machine.ok("sed -i 's/^\\( *\\)user: \"shop/\\1namespace: web\\n&/' real; chown 1234 real; echo '{}' >first");
    machine.ok("KUBECONFIG=first:real gatehouse use shop; test $(stat -c %u real) = 1234; grep current-context first; ! grep contexts first");
    assert_eq!(
        machine.kubeconfig()["contexts"][1]["context"]["namespace"],
        "web"
    );
    machine.ok("ln -s later link; KUBECONFIG=link gatehouse use shop; test -L link; test -s later");
    machine.ok("gatehouse logout");
    machine.fails(&plugin, "you are not logged in: run `gatehouse login");
}

#[test]
fn a_login_without_the_private_ca_names_the_option() {
    let broker = Broker::start(json!({}));
    let login = format!(
        "echo x | gatehouse login {} --account acme --password-stdin",
        broker.address()
    );
    Machine::new(&broker).fails(&login, "log in with --ca FILE");
}

#[test]
fn a_cluster_is_scaled_upgraded_deleted_and_undeleted_and_nothing_is_destroyed_unasked() {
    let broker = Broker::start(json!({}));
    let machine = Machine::logged_in(&broker);
    assert_eq!(machine.json("gatehouse list")["clusters"], json!([]));
    machine.fails(
        "gatehouse create shop --plan huge",
        "choose single or clustered or large",
    );
    machine.fails("gatehouse create shop --set 'domains=[a'", "invalid JSON");
    let id = machine
        .json("gatehouse create shop --plan clustered --set 'maintenance_window=Sat 02:00-04:00'")
        ["id"]
        .clone();
    assert_eq!(
        machine.json("gatehouse scale shop --workers 3")["nodes"]
            .as_array()
            .unwrap()
            .len(),
        4
    );
    broker.offer(&["1.32.0", "1.33.0"]);
    assert!(
        machine
            .ok("gatehouse list")
            .contains("can be upgraded to 1.33.0")
    );
    assert_eq!(
        machine.json("gatehouse upgrade shop")["kubernetes"],
        "1.33.0"
    );
    machine.ok(
        "gatehouse domain add shop WWW.Shop.example. && gatehouse domain add shop shop.example",
    );
    assert_eq!(
        machine.json("gatehouse domain remove shop shop.example --yes")[0]["name"],
        "www.shop.example"
    );
    machine.ok("gatehouse credential create shop ci --role view -o ci; test $(stat -c %a ci) = 600; gatehouse credential get shop ci | cmp - ci");
    machine.fails(
        "gatehouse credential get shop ci -o ca.pem",
        "cannot create ca.pem",
    );

    machine.fails("gatehouse credential create shop second -o ci", "ci exists");
    let refusing = broker.world.fail(Verb::Grant, "", "rejected");
    machine.fails(
        "gatehouse credential create shop second --namespace typo",
        "injected by the test",
    );
    drop(refusing);
    assert_eq!(
        machine
            .json("gatehouse credential list shop")
            .as_array()
            .unwrap()
            .len(),
        1
    );

    machine.fails("gatehouse volume restore shop a/b", "no restore point");
    machine.fails("gatehouse volume restore shop b", "write it like default/b");
    for command in [
        "delete shop",
        "credential revoke shop ci",
        "volume delete-point shop a",
        "domain remove shop www.shop.example",
    ] {
        machine.fails(&format!("echo yes | gatehouse {command}"), "use --yes");
        machine.fails(
            &format!("echo no | script -qec 'gatehouse {command}' /dev/null"),
            "nothing was changed",
        );
    }
    assert_eq!(
        machine.json("gatehouse credential list shop")[0]["state"],
        "valid"
    );
    let failing = broker.world.fail(Verb::Backup, "", "step");
    machine.fails("gatehouse delete shop --yes", "Deleting the cluster failed");
    drop(failing);
    assert_eq!(
        machine.kubeconfig()["contexts"].as_array().unwrap().len(),
        1
    );
    machine.ok("echo shop | script -qec 'gatehouse delete shop' /dev/null; gatehouse delete shop");
    assert_eq!(machine.kubeconfig()["contexts"], json!([]));
    assert_eq!(machine.json("gatehouse undelete shop")["id"], id);
    assert_eq!(
        machine.kubeconfig()["contexts"].as_array().unwrap().len(),
        1
    );
}

#[test]
fn kubectl_waits_for_a_broker_that_restarts() {
    let broker = Broker::start(json!({}));
    let machine = Machine::logged_in(&broker);
    machine.ok("gatehouse create shop; rm .config/gatehouse/tokens.json");
    broker.kill();
    let mut plugin = machine.start("echo started; exec gatehouse token shop", "started");
    broker.run();
    assert!(
        plugin.wait(harness::wait::PATIENCE).unwrap().success(),
        "{}",
        plugin.log()
    );
}

#[test]
fn a_clusters_text_cannot_steer_the_terminal_or_forge_a_line() {
    let broker = Broker::start(json!({"maintenance": {"check_every": "50ms"}}));
    let machine = Machine::logged_in(&broker);
    let id = machine.json("gatehouse create shop --plan clustered")["id"].clone();
    broker
        .world
        .state()
        .host(id.as_str().unwrap(), "worker-2")
        .claims = vec!["a/b\x1b[2J\u{202e}\nforged".to_owned()];
    broker
        .world
        .state()
        .host(id.as_str().unwrap(), "worker-2")
        .is_down = true;
    for command in ["gatehouse show shop", "gatehouse volume list shop"] {
        let text = until("the claim", || {
            Some(machine.ok(command)).filter(|it| it.contains("forged"))
        });
        assert!(
            !text.contains(['\x1b', '\u{202e}']) && !text.contains("\nforged"),
            "{text}"
        );
    }
}

#[test]
fn a_person_logs_in_through_a_browser_on_this_machine_or_on_another() {
    let broker = Broker::start(json!({}));
    let (machine, address) = (Machine::new(&broker), broker.address());
    let provider = broker.with_provider(&address.to_string(), "1h");
    machine.ok("ln -s /usr/bin/true xdg-open; mkfifo typed");
    let authorize = |login: &Process, person| {
        let url = login
            .log()
            .lines()
            .find_map(|it| Some(it.strip_prefix("Log in at ")?.to_owned()));
        provider.authorize(person, &url.unwrap()).unwrap()
    };
    let succeeds = |mut login: Process| {
        assert!(
            login.wait(harness::wait::PATIENCE).unwrap().success(),
            "{}",
            login.log()
        )
    };

    let login = machine.start(
        &format!("exec gatehouse login {address} --ca ca.pem"),
        "Waiting",
    );
    let query = authorize(&login, "ann");
    let port = query
        .split_once("state=cli.")
        .unwrap()
        .1
        .split('.')
        .next()
        .unwrap();
    machine.ok(&format!("! curl -s 'http://127.0.0.1:{port}/?state=other&code=x'; curl -fs 'http://127.0.0.1:{port}/?{query}'"));
    succeeds(login);
    assert_eq!(machine.json("gatehouse whoami")["user"], "ann@example.org");
    machine.ok("gatehouse create shop");

    let login = machine.start("exec gatehouse login --no-browser <>typed", "Code:");
    let query = authorize(&login, "vic");
    machine.ok(&format!(
        "echo {} >typed",
        query
            .split('&')
            .find_map(|it| it.strip_prefix("code="))
            .unwrap()
    ));
    succeeds(login);
    machine.fails("gatehouse delete shop --yes", "you are a viewer");
    assert!(
        machine
            .ok("gatehouse token shop")
            .contains("secret-token-2"),
        "the administrator's token is forgotten"
    );
}
