//! Clients of LoadBalancer Services. Each keeps one session for the whole day, and opens new ones beside it.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;
use harness::clients::session::Session;
use harness::cluster::provisioned::database::Database;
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

pub(super) fn psql_target(router: IpAddr, port: u16) -> String {
    format!("host={router} port={port} user=postgres password=secret")
}

pub(super) fn psql(visitor: &mut Visitor) -> Result<()> {
    let port = visitor.shop.owner.public_port("db")?;
    let target = psql_target(visitor.router.ip(), port);
    converse(visitor, || Session::psql(&target))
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
        "ssh",
        "-F",
        &config,
        &router,
        &port,
        &alias,
        "-oControlPath=none",
        &host,
    ];
    converse(visitor, || Session::ssh(&line))
}

fn converse(visitor: &mut Visitor, start: impl Fn() -> Result<Session>) -> Result<()> {
    let (mut sessions, mut count) = ([start()?, start()?], 0_usize);
    while visitor.stays_after(PAUSE) {
        count += 1;
        if count.is_multiple_of(MESSAGES_PER_NEW_SESSION) {
            sessions[1] = start()?;
        }
        for session in &mut sessions {
            session.echo(&visitor.id())?;
            visitor.succeeded();
        }
    }
    Ok(())
}
