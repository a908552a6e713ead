//! The blocks of `docs/tenant/client.md`, in their order, typed on a terminal.

use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::objects::stateful;
use harness::cluster::provisioned::platform::Platform;

const HOSTS: [&str; 3] = ["h1", "h2", "h3"];

#[test]
fn every_command_of_the_client_works_as_written() {
    let bundle = Bundle::current().unwrap();
    let mut platform = Platform::boot("client", &HOSTS, bundle.folder()).unwrap();
    // The tenant has created no DNS record yet, so the client asks for all of them.
    platform.unset("catalog.cluster.dns");
    platform.install().unwrap();
    let user = platform.user("acme").unwrap();
    let page = include_str!("../../../../docs/tenant/client.md");
    let blocks = page
        .split("\n```")
        .skip(1)
        .step_by(2)
        .filter_map(|it| it.strip_prefix("sh\n"));
    let mut transcript = String::new();
    for line in blocks.flat_map(str::lines) {
        let answers = match Vec::from_iter(line.split(' '))[..] {
            ["gatehouse", "login", ..] => "echo acme; while cat password",
            ["gatehouse", "delete", ..] => "while echo shop",
            _ => "while echo yes",
        };
        std::fs::write(user.home().join("line"), line).unwrap();
        let typed = user.shell(&format!(
            "{{ {answers}; do sleep 1; done; }} | script -qec 'sh line' /dev/null"
        ));
        let printed = platform
            .while_reimaging(|| typed.succeed())
            .unwrap()
            .replace("yes\r\n", "");
        println!("$ {line}\n{printed}");
        transcript += &printed;
        if line.starts_with("gatehouse create") {
            let id = platform.introduce(&user, "shop").unwrap();
            for host in platform.leased(&id).unwrap() {
                // A master has no container runtime.
                let _ = platform.site.load_shop(&[&host]);
            }
            user.kubectl_with(&["apply", "-f", "-"], &stateful("db", "web", "64Mi"))
                .unwrap();
            user.in_pod("db-0", "echo 1 >/data/row").unwrap();
        }
    }
    for text in [
        "The cluster is updated",
        "gatehouse-cluster=",
        "CNAME  api-",
        "The volumes are restored",
        "brings it back",
    ] {
        assert!(transcript.contains(text), "{text}");
    }
    let typo = user
        .shell("gatehouse credential create shop ci --namespace typo")
        .run()
        .unwrap();
    assert!(
        typo.stderr.contains("the namespace typo does not exist"),
        "{typo:?}"
    );
    assert!(user.kubectl(&["get", "pvc"]).unwrap().contains("data-copy"));
    let id = platform.introduce(&user, "shop").unwrap();
    platform.run_on_cluster(&id, &["verify"]).unwrap();
}
