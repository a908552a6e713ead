//! What Cinder's empty driver leaves out: a loop device for each data disk, which the test host of its server can find.

use std::collections::BTreeMap;
use std::fs::OpenOptions;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::folder::Folder;
use crate::hosts::real_host::RealHost;
use crate::tool::Tool;

/// The devices, by their volumes' IDs.
#[derive(Debug, Default)]
pub(super) struct DataDisks(BTreeMap<String, DataDisk>);

#[derive(Debug)]
struct DataDisk {
    device: String,
    gib: u64,
    /// The ID of the last server whose host has got the device.
    server: String,
    folder: Folder,
}

impl DataDisks {
    /// Makes the devices match Cinder's volumes. `hosts` has those of the servers that exist.
    pub(super) fn follow(
        &mut self,
        volumes: &[Value],
        hosts: &mut BTreeMap<String, RealHost>,
    ) -> Result<()> {
        self.0
            .retain(|id, _| volumes.iter().any(|it| it["id"] == **id));
        for volume in volumes
            .iter()
            .filter(|it| it["metadata"]["gatehouse-use"] == "data")
        {
            let id = volume["id"].as_str().context("a volume has no ID")?;
            let Some(server) = volume["attachments"][0]["server_id"].as_str() else {
                continue;
            };
            if !self.0.contains_key(id) {
                self.0.insert(id.to_owned(), DataDisk::create()?);
            }
            let disk = self.0.get_mut(id).expect("it was just added");
            disk.resize(volume["size"].as_u64().context("a volume has no size")?)?;
            ensure!(
                disk.server == server || !hosts.contains_key(&disk.server),
                "the disk {id} is attached to {server} while the host of {} exists",
                disk.server
            );
            // A host's `/dev` is new after each boot, and it has no udev.
            if let Some(host) = hosts
                .get_mut(server)
                .filter(|_| volume["status"] == "in-use")
                && host.is_on()
            {
                let link = format!(
                    "mkdir -p /dev/disk/by-id; ln -sfn {} /dev/disk/by-id/virtio-{id:.20}",
                    disk.device
                );
                host.succeed(&["sh", "-ec", &link])?;
                server.clone_into(&mut disk.server);
            }
        }
        Ok(())
    }
}

impl DataDisk {
    fn create() -> Result<Self> {
        let folder = Folder::new("data-disk")?;
        let attach =
            Tool::new("sh").args(["-ec", "truncate -s 1M disk; losetup --find --show disk"]);
        Ok(Self {
            device: attach.folder(folder.path()).succeed()?.trim().to_owned(),
            gib: 0,
            server: String::new(),
            folder,
        })
    }

    fn resize(&mut self, gib: u64) -> Result<()> {
        if std::mem::replace(&mut self.gib, gib) != gib {
            let file = OpenOptions::new()
                .write(true)
                .open(self.folder.path().join("disk"))?;
            file.set_len(gib << 30)?;
            Tool::new("losetup")
                .args(["--set-capacity", &self.device])
                .succeed()?;
        }
        Ok(())
    }
}

impl Drop for DataDisk {
    fn drop(&mut self) {
        let _ = Tool::new("losetup").args(["--detach", &self.device]).run();
    }
}
