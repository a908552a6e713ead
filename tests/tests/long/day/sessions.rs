//! Clients of LoadBalancer Services. Each keeps one session for the whole day, and opens new ones beside it.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::cluster::provisioned::database::{self, Database};
use serde_json::json;

use super::shop::Shop;
use super::visitor::Visitor;

const PAUSE: Duration = Duration::from_secs(1);
/// New sessions cost more CPU time than messages.
const MESSAGES_PER_NEW_SESSION: usize = 10;

pub(super) fn expose_database(database: &Database) -> Result<()> {
    database.listen()?;
    let expose = "expose pod db-0 --name=db --selector=app=db --port=5432 --type=LoadBalancer";
    database
        .person
        .kubectl(&Vec::from_iter(expose.split(' ')))?;
    database.person.public_port("db").map(drop)
}

/// Publishes the sshd of the cluster's only host.
pub(super) fn expose_ssh(shop: &Shop) -> Result<()> {
    let address = shop.owner.kubectl(&[
        "get",
        "nodes",
        "-o=jsonpath={.items[0].status.addresses[0].address}",
    ])?;
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "ssh"}, "spec": {"type": "LoadBalancer", "ports": [{"port": 22}]}});
    let endpoints = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": "ssh", "labels": {"kubernetes.io/service-name": "ssh"}},
        "addressType": "IPv4", "endpoints": [{"addresses": [address]}], "ports": [{"port": 22}],
    });
    shop.owner
        .kubectl_with(&["apply", "-f", "-"], &format!("{service}{endpoints}"))?;
    shop.owner.public_port("ssh").map(drop)
}

pub(super) fn psql(visitor: &mut Visitor) -> Result<()> {
    let port = visitor.shop.owner.public_port("db")?;
    let target = format!(
        "host={} port={port} user=postgres password=secret",
        visitor.router.ip()
    );
    let line = ["timeout", "3000", &database::psql()?, "-XqAt", &target];
    converse(visitor, &line, |id| format!("select '{id}';"))
}

pub(super) fn ssh(visitor: &mut Visitor) -> Result<()> {
    let owner = &visitor.shop.owner;
    let host = owner.kubectl(&[
        "get",
        "nodes",
        "-o=jsonpath={.items[0].status.addresses[0].address}",
    ])?;
    let config = visitor
        .ca
        .with_file_name("ssh_config")
        .display()
        .to_string();
    let (router, port) = (
        format!("-oHostName={}", visitor.router.ip()),
        format!("-p{}", owner.public_port("ssh")?),
    );
    let alias = format!("-oHostKeyAlias={host}");
    let line = [
        "timeout",
        "3000",
        "ssh",
        "-F",
        &config,
        &router,
        &port,
        &alias,
        "-oControlPath=none",
        &host,
        "cat",
    ];
    converse(visitor, &line, str::to_owned)
}

/// Runs a client that prints an ID when it reads the `request` for it.
fn converse(visitor: &mut Visitor, line: &[&str], request: fn(&str) -> String) -> Result<()> {
    let start = || {
        Command::new(line[0])
            .args(&line[1..])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
    };
    let mut sessions = [start()?, start()?];
    let mut exchange = |visitor: &mut Visitor, count: usize| {
        if count.is_multiple_of(MESSAGES_PER_NEW_SESSION) {
            sessions[1].wait()?;
            sessions[1] = start()?;
        }
        for session in &mut sessions {
            let (id, mut reply) = (visitor.id(), String::new());
            if let (Some(input), Some(output)) = (&mut session.stdin, &mut session.stdout) {
                writeln!(input, "{}", request(&id))?;
                BufReader::new(output).read_line(&mut reply)?;
            }
            ensure!(reply.trim() == id, "the session replied {reply:?}");
            visitor.succeeded();
        }
        Ok(())
    };
    let (mut result, mut count) = (Ok(()), 1);
    while result.is_ok() && visitor.stays_after(PAUSE) {
        result = exchange(visitor, count);
        count += 1;
    }
    // Waiting closes their input.
    for mut session in sessions {
        session.wait()?;
    }
    result
}
