//! Clusters that an earlier release makes.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::Site;
use crate::cluster::bundle;

impl Site {
    /// Switches to the provisioner in this directory, and to a bundle that it packs with the directory's binaries.
    ///
    /// # Errors
    /// If the bundle cannot be made.
    pub fn use_release(&mut self, binaries: &Path) -> Result<()> {
        let manifest: Value =
            serde_json::from_reader(bundle::open_item(&self.bundle, "bundle.json")?)?;
        let releases = self.home.join("releases");
        for item in manifest["items"].as_array().context("no items")? {
            let field = |name: &str| item[name].as_str().unwrap_or_default();
            let release = releases.join(field("component")).join(field("version"));
            let target = release.join(field("name"));
            fs::create_dir_all(target.parent().unwrap_or(&release))?;
            if field("component") == "gatehouse" {
                let binary = binaries.join(field("name"));
                // Releases before 0.2.0 have no separate agent.
                if binary.exists() || field("name") != "provisioner-agent" {
                    fs::copy(binary, target)?;
                }
            } else {
                io::copy(
                    &mut bundle::open_item(&self.bundle, field("name"))?,
                    &mut File::create(target)?,
                )?;
            }
            fs::write(release.join("LICENSE"), field("licence"))?;
        }
        self.program = Some(binaries.join("provisioner"));
        self.provision(
            &["bundle", "create", "releases", "--output", "old-bundle"],
            0,
        )?;
        self.bundle = self.home.join("old-bundle");
        Ok(fs::remove_dir_all(releases)?)
    }
}
