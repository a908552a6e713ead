//! The options of `./x playground`, and the same stage as scripts use it.

use std::time::Duration;

use harness::cluster::bundle::Bundle;
use harness::folder::Folder;
use harness::tool::Tool;

fn stage(arguments: &[&str], input: &str) -> Tool {
    Tool::new(env!("CARGO_BIN_EXE_stage"))
        .args(arguments)
        .input(input)
        .patience(Duration::from_secs(900))
}

#[test]
fn a_users_own_bundle_is_used_or_named_in_the_error() {
    let (bundle, folder) = (Bundle::current().unwrap(), Folder::new("own").unwrap());
    let name = "my #1: bundle.tar";
    let playground = |input| {
        let arguments = ["playground", "1", "0", "--bundle", name];
        stage(&arguments, input).folder(folder.path())
    };
    let missing = playground("").run().unwrap();
    assert_eq!(missing.status.code(), Some(1));
    assert!(missing.stderr.contains(name), "{}", missing.stderr);

    let tar = Tool::new("tar").folder(bundle.folder()).args(["-cf"]);
    tar.args([folder.path().join(name)])
        .args(["."])
        .succeed()
        .unwrap();
    let session = "cat cluster.yaml; kubectl version --client; provisioner plan </dev/null";
    let output = playground(session).run().unwrap();
    assert_eq!(output.status.code(), Some(2), "{}", output.stderr);
    for part in [name, "Client Version", "install kubelet"] {
        assert!(output.stdout.contains(part), "{part}: {}", output.stdout);
    }
}

#[test]
fn a_script_gets_an_env_file_and_a_response_to_each_order() {
    let orders = "kill m1 w9\ntraces m1\ncluster 1 1\ncluster 1 2\nkill\noff w1\nquit\nkill m1\n";
    let output = stage(&["1", "0", "w1"], orders).succeed().unwrap();
    let (environment, responses) = output.split_once("# ready\n").unwrap();
    for name in [
        "STAGE_HOME",
        "STAGE_BUNDLE",
        "STAGE_OPERATOR_NET",
        "ADDR_m1",
        "ADDR_w1",
    ] {
        assert!(
            environment.contains(&format!("export {name}='")),
            "{environment}"
        );
    }
    let expected = [
        "# failed: there is no host w9",
        "# ok",
        "# ok",
        "# failed: there is no host w2",
        "# failed: unknown command",
        "# ok",
    ];
    assert_eq!(responses.lines().count(), expected.len(), "{responses}");
    for (response, start) in responses.lines().zip(expected) {
        assert!(response.starts_with(start), "{responses}");
    }
}
