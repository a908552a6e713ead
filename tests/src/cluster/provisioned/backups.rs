//! Backups as the operator has them: the key, those that masters took, and whether one is whole.

use anyhow::{Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::Site;
use crate::folder;

impl Site {
    /// Makes `backup.key` and `backup.pub` on the operator's machine.
    ///
    /// # Errors
    /// If the provisioner does not.
    pub fn make_backup_key(&self) -> Result<()> {
        let public = self.provision(&["backup", "key", "--output", "backup.key"], 0)?;
        self.write("backup.pub", &public.stdout)
    }

    /// Has a master do now what its timer does, and waits for the end.
    ///
    /// # Errors
    /// If that fails, with what it said.
    pub fn start_backup(&self, master: &str) -> Result<()> {
        const UNIT: &str = "gatehouse-backup.service";
        let host = self.host(master);
        let started = host.run(&["systemctl", "start", UNIT])?;
        ensure!(started.status.success(), "{}", host.journal(UNIT)?);
        Ok(())
    }

    /// Insists that this file of the operator's is a whole backup.
    ///
    /// # Errors
    /// If it is not.
    pub fn verify_backup(&self, file: &str) -> Result<()> {
        let line = ["backup", "verify", file, "--identity", "backup.key"];
        let told = self.provision(&line, 0)?.stdout;
        ensure!(told.starts_with("verified: acme-7 "), "{told}");
        Ok(())
    }

    /// The same of every file in a master's folder whose name ends with `.backup`; says how many there are.
    /// The timer adds its own when it likes, so that number is known only at least.
    ///
    /// # Errors
    /// If one is not whole, or there is no such folder.
    pub fn verify_backups_on(&self, master: &str, place: &str) -> Result<usize> {
        let host = self.host(master);
        let found = host.succeed(&["find", place, "-name", "*.backup"])?;
        let copy = format!("of-{master}.backup");
        for path in found.lines() {
            let text = host.succeed(&["base64", "--wrap=0", path])?;
            folder::write(&self.home.join(&copy), STANDARD.decode(text)?)?;
            self.verify_backup(&copy)?;
        }
        Ok(found.lines().count())
    }
}
