//! A host without IPv6: `check` and `run` agree.

use std::process::Command;

use harness::edge::router::Router;
use harness::edge::{Edge, HOST};
use harness::hosts::no_ipv6::disable_ipv6;
use harness::program;
use harness::servers::backend::{Backend, OK};

use crate::tenant_limits::get;

/// Whether the command succeeded, and what it wrote to stderr.
fn without_ipv6(edge: &Edge, subcommand: &str) -> (bool, String) {
    let mut command = Command::new(program::binary("router").unwrap());
    disable_ipv6(
        command
            .args([subcommand, "--config"])
            .arg(edge.configuration()),
    );
    let output = command.output().unwrap();
    (
        output.status.success(),
        String::from_utf8(output.stderr).unwrap(),
    )
}

#[test]
fn the_ipv6_wildcard_is_skipped_and_a_specific_address_is_an_error() {
    let mut edge = Edge::with_backend("no-ipv6", 9001).unwrap();
    let _backend = Backend::answering(edge.port(9001), OK).unwrap();
    let ipv4 = edge.https[0];
    edge.https.push("[::]:8443".parse().unwrap());
    edge.write_settings().unwrap();
    let (passed, said) = without_ipv6(&edge, "check");
    assert!(passed && said.contains("[::]:8443 is skipped"), "{said}");
    let mut command = Router::command(&edge.configuration()).unwrap();
    disable_ipv6(&mut command);
    let process = harness::process::Process::start("router", command, None, edge.folder()).unwrap();
    let router = Router::of(process, None, &[ipv4], edge.admin).unwrap();
    assert_eq!(get(&edge, HOST).status, 200);
    drop(router);

    for addresses in [
        vec![ipv4, "[::1]:8443".parse().unwrap()],
        vec![edge.https[1]],
    ] {
        edge.https = addresses;
        edge.write_settings().unwrap();
        for subcommand in ["check", "run"] {
            let (passed, said) = without_ipv6(&edge, subcommand);
            assert!(
                !passed && said.contains("this host has no IPv6"),
                "{subcommand}: {said}"
            );
        }
    }
}
