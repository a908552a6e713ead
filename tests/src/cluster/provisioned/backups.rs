//! Backups as the operator has them: the key, those that masters took, and whether one is whole.

use anyhow::{Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::objects::stateful;
use super::{Person, Site};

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

    /// Checks that a claim gets a volume, and that a backup undoes a change to it. The workers need the shop's image.
    ///
    /// # Errors
    /// The step that fails.
    pub fn restore_a_claim(&self, person: &Person) -> Result<()> {
        let run = |line: &str| self.provision(&Vec::from_iter(line.split(' ')), 0);
        person.kubectl_with(&["apply", "-f", "-"], &stateful("notes", "web", "16Mi"))?;
        person.in_pod("notes-0", "echo right >/data/note")?;
        self.write("notes.pub", &run("backup key --output notes.key")?.stdout)?;
        run("backup create --recipients notes.pub --output notes.backup")?;
        person.in_pod("notes-0", "echo wrong >/data/note")?;
        run("restore notes.backup --identity notes.key --yes --claim default/data-notes-0")?;
        ensure!(person.in_pod("notes-0", "cat /data/note")? == "right");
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
        // With the data of their volumes.
        let copy = self.home.join(format!("of-{master}"));
        std::fs::create_dir_all(&copy)?;
        let archive = host.succeed(&["sh", "-c", r#"tar -cC "$0" . | base64 --wrap=0"#, place])?;
        tar::Archive::new(&STANDARD.decode(archive)?[..]).unpack(&copy)?;
        for path in found.lines() {
            self.verify_backup(&path.replace(place, &copy.to_string_lossy()))?;
        }
        Ok(found.lines().count())
    }
}
