//! An application that people use while its cluster changes.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::objects::{disruption_budget, ingress, web};
use super::{Person, Site, ZONE};
use crate::cluster::images::Image;
use crate::cluster::parts::{Parts, Release};
use crate::cluster::wait;

/// Where the shop of a cluster is.
#[must_use]
pub fn shop(cluster: &str) -> String {
    format!("https://shop-apps-{cluster}.{ZONE}/")
}

impl Person {
    /// Deploys the shop, and waits until it serves.
    ///
    /// # Errors
    /// If it does not.
    pub fn deploy_shop(&self, cluster: &str) -> Result<()> {
        let host = format!("shop-apps-{cluster}.{ZONE}");
        for object in [
            web("shop", 2),
            disruption_budget("shop", 1),
            ingress(&host, "shop"),
        ] {
            self.kubectl_with(&["apply", "-f", "-"], &object)?;
        }
        let url = shop(cluster);
        self.wait_for_rollout(&["deploy/shop"])?;
        // On every worker: routers ask them in turn.
        wait::until_true("the shop to open", || {
            (0..10).all(|_| self.get(&url).is_ok_and(|it| it.ends_with(" 200")))
        })?;
        Ok(())
    }
}

impl Site {
    /// Opens one with two pods, of which one stays where a node is drained. Gives somebody who may use the cluster's API, too.
    ///
    /// # Errors
    /// If it does not answer in time.
    pub fn open_shop(&self, cluster: &str, workers: &[&str]) -> Result<Person> {
        self.load_shop(workers)?;
        let person = self.person(cluster, Release::Newer)?;
        person.deploy_shop(cluster)?;
        Ok(person)
    }

    /// Gives workers the image of its pods.
    ///
    /// # Errors
    /// As [`Site::load`].
    pub fn load_shop(&self, workers: &[&str]) -> Result<()> {
        self.load(&Image::web(&Parts::get()?)?, "containerd", workers)
    }

    /// `apply --yes`; gives what it said.
    ///
    /// # Errors
    /// If it fails.
    pub fn apply(&self) -> Result<String> {
        Ok(self.provision(&["apply", "--yes"], 0)?.stderr)
    }

    /// Runs `provisioner verify`; gives the cause of each check that failed, by its name.
    ///
    /// # Errors
    /// If it prints no report, or its exit code does not agree with the report.
    pub fn failed_checks(&self) -> Result<BTreeMap<String, String>> {
        let output = self.provisioner(&["verify", "--json"])?.run()?;
        let report: Value = serde_json::from_str(&output.stdout).context(output.stderr)?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let checks = report["checks"].as_array().into_iter().flatten();
        let failed: BTreeMap<_, _> = checks
            .filter(|it| it["result"] == "failed")
            .map(|it| (text(&it["name"]), text(&it["detail"])))
            .collect();
        let code = i32::from(!failed.is_empty());
        ensure!(
            output.status.code() == Some(code),
            "{}: {report:#}",
            output.status
        );
        Ok(failed)
    }

    /// Checks new pods with `provisioner verify`.
    ///
    /// # Errors
    /// With each check that failed.
    pub fn verify(&self) -> Result<()> {
        let failed = self.failed_checks()?;
        ensure!(failed.is_empty(), "verify failed: {failed:#?}");
        Ok(())
    }

    /// Insists that nothing has to be done, and that all is well.
    ///
    /// # Errors
    /// With what is left to do, or is not well.
    pub fn settled(&self) -> Result<()> {
        self.provision(&["plan"], 0)?;
        self.provision(&["status"], 0).map(drop)
    }
}
