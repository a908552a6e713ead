//! Clients of the clusters' APIs. Neither `kubectl get --watch` nor `kubectl exec` reconnects.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::cluster::wait;
use harness::process::Process;

use super::visitor::Visitor;

/// Each start of kubectl takes CPU time from the clusters.
const PAUSE: Duration = Duration::from_secs(3);

/// One watch sees every new object.
pub(super) fn watch(visitor: &mut Visitor) -> Result<()> {
    let owner = visitor.shop.owner.clone();
    let mut watch = owner.start(&visitor.id(), &["get", "configmaps", "--watch", "-o=name"])?;
    while visitor.stays_after(PAUSE) {
        let name = visitor.id();
        owner.kubectl(&["create", "configmap", &name])?;
        wait_for_output(&mut watch, |output| output.contains(&name))?;
        visitor.succeeded();
    }
    Ok(())
}

pub(super) fn exec(visitor: &mut Visitor) -> Result<()> {
    while visitor.stays_after(PAUSE) {
        let input = visitor.id().repeat(1000);
        let output = visitor
            .shop
            .owner
            .kubectl_with(&["exec", "-i", "db-0", "--", "cat"], &input)?;
        ensure!(output == input, "the output differs from the input");
        visitor.succeeded();
    }
    Ok(())
}

/// One psql session in one `kubectl exec` commits rows.
pub(super) fn write_rows(visitor: &mut Visitor) -> Result<()> {
    const WRITER: &str = r"printf '%s\n' 'insert into orders values (gen_random_uuid()) returning id \watch 0.2' | psql -qAt";
    let exec = ["exec", "db-0", "--", "sh", "-c", WRITER];
    let mut psql = visitor.shop.owner.start(&visitor.id(), &exec)?;
    let is_key = |line: &&str| line.len() == 36 && !line.contains(' ');
    let mut seen = 0;
    while visitor.stays_after(PAUSE) {
        wait_for_output(&mut psql, |output| {
            output.lines().filter(is_key).count() > seen
        })?;
        for key in psql.log().lines().filter(is_key).skip(seen) {
            seen += 1;
            visitor.score.rows.push(key.to_owned());
            visitor.succeeded();
        }
    }
    Ok(())
}

fn wait_for_output(kubectl: &mut Process, is_there: impl Fn(&str) -> bool) -> Result<()> {
    wait::until_true("kubectl's output", || {
        kubectl.ended().is_some() || is_there(&kubectl.log())
    })?;
    ensure!(
        kubectl.ended().is_none(),
        "kubectl ended: {}",
        kubectl.log().lines().last().unwrap_or_default()
    );
    Ok(())
}
