//! A worker's storage without a cluster: the agent's jobs, on a disk that can lose power.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use harness::program;
use harness::tool::Tool;
use serde_json::{Value, json};
use tempfile::TempDir;

pub(super) const ROOT: &str = "/var/lib/gatehouse-storage";
pub(super) const VOLUME: &str = "data";
pub(super) const MOUNT: &str = "/var/lib/gatehouse-storage/mounts/data";
const MARK: &[u8] = b"\ngatehouse-storage: ";

/// The agent finds this `fsfreeze` first. It copies the image at the end of each freeze, so the last copy is that of the snapshot.
const FSFREEZE: &str = r#"#!/bin/sh
[ "$1" = --freeze ] || dd if="$(losetup -nO BACK-FILE "$(findmnt -no SOURCE "$2")")" of=/var/lib/frozen iflag=direct bs=1M status=none
exec /usr/sbin/fsfreeze "$@"
"#;

pub(super) struct Worker {
    /// The copy that is in service.
    pub(super) copy: u64,
    directory: TempDir,
}

/// One response to a capture.
#[derive(Clone)]
pub(super) struct Stream {
    pub(super) captured: Value,
    pub(super) data: Vec<u8>,
}

pub(super) fn shell(script: &str) -> String {
    Tool::new("sh").args(["-ec", script]).succeed().unwrap()
}

impl Stream {
    pub(super) fn name(&self) -> &str {
        self.captured["snapshot"]["name"].as_str().unwrap()
    }

    pub(super) fn is_incremental(&self) -> bool {
        self.captured["snapshot"]["is_incremental"] == true
    }
}

impl Worker {
    /// It has one volume of this size.
    pub(super) fn start(mebibytes: u32) -> Self {
        let worker = Self {
            copy: 0,
            directory: tempfile::tempdir().unwrap(),
        };
        shell("mount -t tmpfs tmpfs /var/lib; mount -t tmpfs tmpfs /usr/local/sbin");
        fs::write("/usr/local/sbin/fsfreeze", FSFREEZE).unwrap();
        shell(&format!(
            "chmod +x /usr/local/sbin/fsfreeze; mkdir {ROOT}; mkfs.ext4 -q -b4096 -Jsize=16 {} 3G",
            worker.disk().display()
        ));
        worker.mount_disk();
        shell(&format!(
            "mkdir {ROOT}/images; cd {ROOT}/images; fallocate -l {mebibytes}M {VOLUME}.0.staged
            mkfs.ext4 -q -b4096 -Enodiscard,lazy_itable_init=1 {VOLUME}.0.staged"
        ));
        worker.mount_volume();
        worker
    }

    pub(super) fn image(&self) -> String {
        format!("{ROOT}/images/{VOLUME}.{}.img", self.copy)
    }

    /// A capture mounts a volume that is not mounted.
    pub(super) fn mount_volume(&self) {
        let mut job = self.capture_job("", None, &[], json!("exact"));
        job["capture"]["owner"] = Value::Null;
        job["capture"]["is_stopped"] = true.into();
        self.capture(&job).unwrap();
    }

    pub(super) fn capture_job(
        &self,
        owner: &str,
        parent: Option<&str>,
        keep: &[&str],
        goal: Value,
    ) -> Value {
        let location = json!({"volume": VOLUME, "store": {"image": self.copy}});
        let volume = json!({"location": location, "parent": parent, "keep": keep, "capacity": 0});
        json!({"capture": {"volumes": [volume], "owner": owner, "is_stopped": false, "goal": goal}})
    }

    pub(super) fn capture(&self, job: &Value) -> Result<Stream, String> {
        let (captured, data) = run(job, &[])?;
        let captured = captured[0].clone();
        Ok(Stream { captured, data })
    }

    /// Adds a stream to a staged copy, and returns that copy's file.
    pub(super) fn receive(
        &self,
        (volume, copy): (&str, u64),
        parent: Option<&str>,
        stream: &Stream,
    ) -> Result<String, String> {
        let request = json!({
            "location": {"volume": volume, "store": {"image": copy}},
            "snapshot": stream.captured["snapshot"],
            "bytes": stream.captured["bytes"],
            "parent": parent.filter(|_| stream.is_incremental()),
        });
        run(&json!({"receive": request}), &stream.data)?;
        Ok(format!("{ROOT}/images/{volume}.{copy}.staged"))
    }

    /// Restores a chain, and returns the image.
    pub(super) fn restore(&self, chain: &[Stream]) -> Vec<u8> {
        let (mut parent, mut file) = (None, String::new());
        for link in chain {
            file = self.receive(("restored", 1), parent, link).unwrap();
            parent = Some(link.name());
        }
        fs::read(file).unwrap()
    }

    /// The image as it was at the end of the last freeze.
    pub(super) fn frozen(&self) -> Vec<u8> {
        fs::read("/var/lib/frozen").unwrap()
    }

    /// Keeps only what has reached the disk, and mounts the volume again. Nothing may be writing.
    pub(super) fn cut_power(&self) {
        let disk = self.disk();
        let disk = disk.display();
        shell(&format!("cp --sparse=always {disk} {disk}.cut"));
        unmount_disk();
        shell(&format!("mv {disk}.cut {disk}"));
        self.mount_disk();
        self.mount_volume();
    }

    fn disk(&self) -> PathBuf {
        self.directory.path().join("disk")
    }

    /// The journal is committed only on request.
    fn mount_disk(&self) {
        let disk = self.disk();
        let options = "loop,commit=600,noinit_itable";
        shell(&format!("mount -o {options} {} {ROOT}", disk.display()));
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let unmount = format!("umount -lR {ROOT}; umount -l /var/lib /usr/local/sbin");
        let _ = Tool::new("sh").args(["-c", &unmount]).run();
    }
}

/// The volume's loop device is released a moment after its unmount.
fn unmount_disk() {
    let script =
        format!("for i in $(seq 100); do umount -R {ROOT} && exit; sleep 0.05; done; false");
    shell(&script);
}

pub(super) fn spawn(job: &Value) -> Child {
    Command::new(program::binary("provisioner-agent").unwrap())
        .args(["storage", &job.to_string()])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Returns a job's first result, and what follows it.
pub(super) fn run(job: &Value, input: &[u8]) -> Result<(Value, Vec<u8>), String> {
    let mut child = spawn(job);
    // A job that fails stops reading.
    let _ = child.stdin.take().unwrap().write_all(input);
    let output = child.wait_with_output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    let rest = output.stdout.strip_prefix(MARK);
    let rest = rest.unwrap_or_else(|| panic!("{job} has no result: {errors}"));
    let (line, data) = rest.split_at(rest.iter().position(|it| *it == b'\n').unwrap() + 1);
    let result: Result<Value, String> = serde_json::from_slice(line).unwrap();
    result.map(|value| (value, data.to_vec()))
}

/// The directories of an owner's trackers, also those of earlier mounts.
pub(super) fn trackers(owner: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(Path::new(ROOT).join("trackers"));
    let paths = entries.into_iter().flatten().map(|it| it.unwrap().path());
    paths
        .filter(|it| it.to_string_lossy().ends_with(owner))
        .collect()
}
