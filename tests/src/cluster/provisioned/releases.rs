//! Clusters that an earlier release makes.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::Site;
use crate::cluster::bundle;
use crate::cluster::images::Image;
use crate::cluster::parts::Parts;

impl Site {
    /// Switches to the provisioner in this directory, and to a bundle that it packs with the directory's binaries.
    ///
    /// # Errors
    /// If the bundle cannot be made.
    pub fn use_release(&mut self, binaries: &Path) -> Result<()> {
        self.use_release_with(binaries, |_| Ok(()))
    }

    /// As [`Site::use_release`], with another image of F5's controller, of the version that 0.3.0 had as its default.
    ///
    /// # Errors
    /// If the bundle cannot be made.
    pub fn use_release_and_its_ingress(&mut self, binaries: &Path) -> Result<()> {
        self.use_release_with(binaries, |releases| {
            let component = releases.join("nginx-ingress");
            let [current, older] = [bundle::F5, "5.5.4+double"].map(|it| component.join(it));
            fs::rename(current, &older)?;
            let image = Image::ingress_f5(&Parts::get()?)?.named("gatehouse.test/ingress-f5:0");
            image.save(&older.join("images/ingress-f5.tar"))
        })
    }

    /// `edit` gets the directory of releases before it is packed.
    fn use_release_with(
        &mut self,
        binaries: &Path,
        edit: impl FnOnce(&Path) -> Result<()>,
    ) -> Result<()> {
        let manifest: Value =
            serde_json::from_reader(bundle::open_item(&self.bundle, "bundle.json")?)?;
        let releases = self.home.join("releases");
        self.program = Some(binaries.join("provisioner"));
        let banner = self.provision(&["--version"], 0)?.stdout;
        let own_version = banner
            .split_whitespace()
            .nth(1)
            .context("the provisioner printed no version")?;
        for item in manifest["items"].as_array().context("no items")? {
            let field = |name: &str| item[name].as_str().unwrap_or_default();
            let is_own = field("component") == "gatehouse";
            let version = if is_own {
                own_version
            } else {
                field("version")
            };
            let release = releases.join(field("component")).join(version);
            let target = release.join(field("name"));
            fs::create_dir_all(target.parent().unwrap_or(&release))?;
            if is_own {
                fs::copy(binaries.join(field("name")), target)?;
            } else {
                io::copy(
                    &mut bundle::open_item(&self.bundle, field("name"))?,
                    &mut File::create(target)?,
                )?;
            }
            fs::write(release.join("LICENSE"), field("licence"))?;
        }
        edit(&releases)?;
        self.provision(
            &["bundle", "create", "releases", "--output", "old-bundle"],
            0,
        )?;
        self.bundle = self.home.join("old-bundle");
        Ok(crate::folder::remove(releases)?)
    }
}
