//! `./x bench broker`: the time from an order to the first kubectl, against `provisioner apply` of the same cluster.

use std::time::{Duration, Instant};

use anyhow::Result;
use harness::bench::statistics::{Spread, shown};
use harness::cluster::provisioned::ClusterPlan;
use harness::cluster::provisioned::platform::{Platform, Request, SINGLE};
use serde_json::json;

use super::with_platform;
use crate::report::Report;

/// Both sides use this host, reinstalled each time. `Site::write_cluster` expects the name.
const HOST: &str = "m1";

/// Measures both sides `rounds` times. They take turns at going first.
pub(crate) fn measure(rounds: usize, inodes: &mut Vec<u64>, report: &mut Report) -> Result<()> {
    report.heading("An order of the single plan, and `provisioner apply` of the same cluster");
    // This only shortens the delete between rounds. The first check and backup run as always.
    let backups = json!({"undelete_within": 0});
    with_platform(&[HOST], backups, inodes, report, |platform, report| {
        platform.write_cluster(&ClusterPlan::new(1, 0))?;
        let (mut applies, mut orders) = (Vec::new(), Vec::new());
        for round in 0..rounds {
            for is_order in [round % 2 == 1, round % 2 == 0] {
                match is_order {
                    true => orders.push(order(platform, &format!("round-{round}"), report)?),
                    false => applies.push(apply(platform, report)?),
                }
            }
        }
        let ratios = orders
            .iter()
            .zip(&applies)
            .map(|(order, apply)| order / apply);
        let ratios: Vec<f64> = ratios.collect();
        report.heading(&format!("Median and range of {rounds} rounds"));
        report.line(&format!("provisioner apply     {} s", spread(applies)));
        report.line(&format!("order, bind, kubectl  {} s", spread(orders)));
        report.line(&format!("ratio in each round   {}", spread(ratios)));
        Ok(())
    })
}

fn apply(platform: &mut Platform, report: &Report) -> Result<f64> {
    let began = Instant::now();
    platform.site.provision(&["apply", "--yes"], 0)?;
    let took = began.elapsed().as_secs_f64();
    report.line(&format!("apply {took:.2} s"));
    platform.site.provision(&["destroy", "--yes"], 0)?;
    platform.reimage_by_hand(HOST)?;
    Ok(took)
}

fn order(platform: &mut Platform, instance: &str, report: &Report) -> Result<f64> {
    let mut tenant = platform.tenant("acme");
    tenant.poll_interval = Duration::from_millis(250);
    let began = Instant::now();
    tenant.complete(&Request::order(instance, SINGLE, None))?;
    let created = began.elapsed().as_secs_f64();
    let person = platform.bind(&tenant, instance, instance)?;
    let bound = began.elapsed().as_secs_f64();
    person.kubectl(&["get", "nodes"])?;
    let took = began.elapsed().as_secs_f64();
    report.line(&format!(
        "order {took:.2} s: created after {created:.2} s, bound after {bound:.2} s"
    ));
    platform.complete(&tenant, &Request::delete(instance, SINGLE))?;
    Ok(took)
}

/// The median, minimum and maximum of at least one value.
pub(crate) fn spread(values: Vec<f64>) -> String {
    shown(&Spread::of(values).expect("there is a value"), 2)
}
