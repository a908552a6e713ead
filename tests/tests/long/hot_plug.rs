//! A data disk is hot-plugged into QEMU machines with Debian's kernel: it grows while it is written, refuses a second writer, keeps
//! every synced row when its machine is killed, and is mounted again after a reboot.

use std::fs::File;
use std::time::Duration;

use agent::storage::data_disk::{DiskAction, DiskRequest};
use agent::storage::jobs::Job;
use agent::storage::stream;
use anyhow::Result;
use harness::folder::Folder;
use harness::hosts::namespace::Network;
use harness::hosts::real_host::{DebianRelease, RealHost, Root};
use harness::{program, wait};

const SERIAL: &str = "0b3e1f52-7c1d-4e0a-9a55-3f6d2c8e41b7";
const ROWS: &str = "/var/lib/gatehouse-storage/rows";
/// The processors are emulated.
const TIMEOUT: Duration = Duration::from_mins(5);

#[test]
fn a_data_disk_has_one_writer_and_outlives_it() {
    let mut network = Network::new().unwrap();
    let operator = network.host("operator").unwrap();
    let [mut old, mut new] = ["old", "new"].map(|name| {
        let mut host = RealHost::new(&Root::get().unwrap(), network.host(name).unwrap()).unwrap();
        let agent = program::binary("provisioner-agent").unwrap();
        host.copy_in(&agent, "/root/agent", 0o755).unwrap();
        host.boot_in_qemu(DebianRelease::Trixie, &operator.namespace)
            .unwrap();
        host
    });
    let folder = Folder::new("hot-plug").unwrap();
    let disk = folder.path().join("disk");
    File::create(&disk).unwrap().set_len(5 << 30).unwrap();

    // What the host has before its disk moves there.
    let earlier = format!("mkdir -p $(dirname {ROWS}); echo 0 >{ROWS}");
    old.succeed(&["sh", "-ec", &earlier]).unwrap();
    old.plug_disk(&disk, SERIAL).unwrap();
    assert!(
        work(&old, DiskAction::Adopt, 5).is_err(),
        "a blank disk is used"
    );
    work(&old, DiskAction::Format, 5).unwrap();
    assert_eq!(work(&old, DiskAction::Adopt, 5).unwrap(), 0);
    let write = format!(
        "n=1; while echo $n >>{ROWS} && sync {ROWS}; do echo $n >/run/n; mv /run/n /run/synced; n=$((n + 1)); done"
    );
    old.write("/root/write", write.as_bytes(), 0o644).unwrap();
    old.succeed(&["systemd-run", "sh", "/root/write"]).unwrap();

    old.resize_disk(7).unwrap();
    work(&old, DiskAction::Mount, 7).unwrap();
    assert!(number(&old, &format!("df --output=size -BM {ROWS} | tr -dc 0-9")) > 6 << 10);

    new.plug_disk(&disk, SERIAL).unwrap();
    let refusal = format!("{:#}", work(&new, DiskAction::Mount, 7).unwrap_err());
    assert!(
        refusal.contains("another machine still writes"),
        "{refusal}"
    );

    let synced = number(&old, "cat /run/synced");
    old.kill().unwrap();
    assert!(
        work(&new, DiskAction::Adopt, 7).is_err(),
        "a used disk is overwritten"
    );
    work(&new, DiskAction::Format, 7).unwrap();
    work(&new, DiskAction::Mount, 7).unwrap();
    let expected = String::from_iter((0..=synced).map(|it| format!("{it}\n")));
    assert!(synced > 10 && new.succeed(&["cat", ROWS]).unwrap().starts_with(&expected));

    new.succeed(&[
        "sh",
        "-c",
        "touch /run/first-boot; systemctl reboot --no-block",
    ])
    .ok();
    let read =
        format!("test ! -e /run/first-boot && systemctl is-active -q gatehouse-disk && cat {ROWS}");
    let rows = wait::until("the reboot", TIMEOUT, || {
        new.succeed(&["sh", "-c", &read]).ok()
    });
    assert!(rows.unwrap().starts_with(&expected));
    new.kill().unwrap();
}

fn work(host: &RealHost, action: DiskAction, gib: u64) -> Result<u64> {
    let job = Job::DataDisk(DiskRequest {
        key: "k1-worker-2".to_owned(),
        serial: SERIAL.to_owned(),
        bytes: gib << 30,
        is_masters: false,
        action,
    });
    let [subcommand, argument] = job.arguments();
    let output = host.run(&["/root/agent", &subcommand, &argument])?;
    stream::read_result(output.stdout.as_bytes())
}

fn number(host: &RealHost, script: &str) -> u64 {
    let text = host.succeed(&["sh", "-ec", script]).unwrap();
    text.trim().parse().unwrap()
}
