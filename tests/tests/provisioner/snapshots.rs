//! The agent's snapshots of a volume, on real loop devices with the real BPF program.

mod seeded;
mod worker;

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;
use std::time::Duration;

use harness::{program, wait};
use serde_json::{Value, json};

use self::worker::{MOUNT, ROOT, Stream, Worker, shell};

fn assert_same(restored: &[u8], expected: &[u8], context: impl std::fmt::Debug) {
    assert_eq!(restored.len(), expected.len(), "{context:?}");
    let blocks = restored.chunks(4096).zip(expected.chunks(4096));
    let different = blocks.enumerate().filter(|(_, (a, b))| a != b);
    let different = Vec::from_iter(different.map(|it| it.0).take(20));
    assert!(
        different.is_empty(),
        "blocks {different:?} differ: {context:?}"
    );
}

/// Adds a point to a chain, checks it, and returns its description.
fn point(worker: &Worker, chain: &mut Vec<Stream>) -> Value {
    let parent = chain.last().map(Stream::name);
    let job = worker.capture_job("backup", parent, &[], json!("exact"));
    let link = worker.capture(&job).unwrap();
    assert_eq!(link.is_incremental(), parent.is_some());
    let captured = link.captured.clone();
    chain.push(link);
    assert_same(&worker.restore(chain), &worker.frozen(), &captured);
    captured
}

fn fill(mebibytes: u32) {
    shell(&format!(
        "dd if=/dev/urandom of={MOUNT}/fill bs=1M count={mebibytes} conv=notrunc,fsync"
    ));
}

fn bytes_read(captured: &Value) -> u64 {
    captured["stream_bytes"].as_u64().unwrap()
}

#[test]
fn an_increment_has_only_its_changes_also_after_a_reboot() {
    let (worker, mut chain) = (Worker::start(64), Vec::new());
    fill(40);
    assert!(bytes_read(&point(&worker, &mut chain)) > 40 << 20);
    fill(1);
    let bytes = bytes_read(&point(&worker, &mut chain));
    assert!(
        (1 << 20..(1 << 20) + (200 << 10)).contains(&bytes),
        "{bytes}"
    );

    // A reboot loses the tracker, and not the index.
    worker.cut_power();
    assert!(bytes_read(&point(&worker, &mut chain)) < 200 << 10);
}

#[test]
fn the_weekly_comparison_repairs_and_reports_a_change_behind_the_device() {
    let (worker, mut chain) = (Worker::start(32), Vec::new());
    point(&worker, &mut chain);
    shell(&format!(
        "dd if=/dev/urandom of={} bs=4k count=3 seek=8000 conv=notrunc oflag=direct",
        worker.image()
    ));
    let file = format!("{ROOT}/indexes/data.0/backup/state.json");
    let mut state: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    state["compared"] = (state["compared"].as_u64().unwrap() - 7 * 86_400).into();
    fs::write(file, state.to_string()).unwrap();
    assert_eq!(point(&worker, &mut chain)["unmarked_changes"], 3);
    assert_eq!(point(&worker, &mut chain)["unmarked_changes"], 0);
}

#[test]
fn a_kernel_that_cannot_load_the_program_gets_every_point() {
    const BTF: &str = "/sys/kernel/btf";
    let (worker, mut chain) = (Worker::start(32), Vec::new());
    shell(&format!("mount -t tmpfs tmpfs {BTF}"));
    let points = [8, 1, 2].map(|mebibytes| {
        fill(mebibytes);
        point(&worker, &mut chain)
    });
    shell(&format!("umount {BTF}"));
    assert!(points[2]["tracking_error"].as_str().unwrap().contains(BTF));
    assert!(bytes_read(&points[2]) < 3 << 20);
}

#[test]
fn a_volume_that_is_written_faster_than_it_is_copied_gets_its_point() {
    let (worker, mut chain) = (Worker::start(256), Vec::new());
    shell("dd if=/dev/urandom of=/var/lib/noise bs=1M count=201");
    fill(200);
    // Each pass shifts the data, so that every block changes.
    let script = format!(
        "while [ ! -e /var/lib/stop ]; do n=$(((n + 1) % 200))
        dd if=/var/lib/noise of={MOUNT}/fill bs=4M count=50 skip=$((n * 4096)) iflag=skip_bytes oflag=direct conv=notrunc status=none; done"
    );
    let mut writer = Command::new("sh").args(["-ec", &script]).spawn().unwrap();
    point(&worker, &mut chain);
    shell("touch /var/lib/stop");
    assert!(writer.wait().unwrap().success());
}

#[test]
fn a_full_disk_fails_the_point_and_not_the_volume() {
    let (worker, mut chain) = (Worker::start(64), Vec::new());
    point(&worker, &mut chain);
    let job = |goal| worker.capture_job("backup", Some(chain[0].name()), &[], json!(goal));
    // The agent leaves 64 MiB free, and needs as much again.
    shell(&format!(
        "fallocate -l $(($(df --output=avail -m {ROOT} | tail -1) - 140))M {ROOT}/logs"
    ));
    fill(40);
    let error = worker.capture(&job("exact")).err().unwrap();
    assert!(error.contains("no room for a snapshot"), "{error}");
    let draft = worker.capture(&job("exact-if-small")).unwrap();
    assert_eq!(draft.captured["is_draft"], true);

    shell(&format!("cat /dev/zero >{ROOT}/more || :"));
    assert!(worker.capture(&job("exact-if-small")).is_err());
    fill(45);
    shell(&format!("rm {ROOT}/logs {ROOT}/more"));
    chain.push(draft);
    point(&worker, &mut chain);
}

#[test]
fn a_trimmed_volume_gets_its_blocks_back_on_a_full_disk_and_without_the_api() {
    let worker = Worker::start(64);
    shell(&format!(
        "fallocate -l $(($(df --output=avail -m {ROOT} | tail -1) - 8))M {ROOT}/logs; fstrim {MOUNT}"
    ));
    let is_reserved = || fs::metadata(worker.image()).unwrap().blocks() * 512 >= 64 << 20;
    assert!(!is_reserved());
    // The controller waits for ever for its kubeconfig.
    let script =
        "mount -t tmpfs tmpfs /etc; mkdir /etc/kubernetes; mkfifo /etc/kubernetes/storage.conf
        exec $0 storage-controller --node w1";
    let mut controller = Command::new("unshare")
        .args(["--mount", "sh", "-ec", script])
        .arg(program::binary("provisioner-agent").unwrap())
        .spawn()
        .unwrap();
    let reserved = wait::until("the reservation", Duration::from_secs(20), || {
        is_reserved().then_some(())
    });
    controller.kill().unwrap();
    controller.wait().unwrap();
    reserved.unwrap();
    shell(&format!("cat /dev/zero >{ROOT}/more || :"));
    fill(45);
}

#[test]
fn a_copy_takes_only_the_stream_that_builds_on_it() {
    let (worker, mut chain) = (Worker::start(32), Vec::new());
    for _ in 0..3 {
        fill(1);
        point(&worker, &mut chain);
    }
    worker.restore(&chain[..1]);
    let skipped = worker.receive(("restored", 1), Some(chain[1].name()), &chain[2]);
    assert!(skipped.unwrap_err().contains("another snapshot"));
}

/// The container and its snapshots are made as 0.3.0 made them.
#[test]
fn a_chain_of_btrfs_streams_is_restored_without_btrfs() {
    const CONTAINER: &str = "/var/lib/container";
    let worker = Worker::start(32);
    shell(&format!(
        "cd /var/lib; truncate -s 1280M c.btrfs; mkfs.btrfs -q --mixed c.btrfs; mkdir {CONTAINER} inner
        mount -o loop,nodatacow,nodiscard c.btrfs {CONTAINER}; btrfs subvolume create {CONTAINER}/live
        mkfs.ext4 -q -b4096 {CONTAINER}/live/volume.img 32M; mount -o loop {CONTAINER}/live/volume.img inner"
    ));
    let changes = [
        "dd if=/dev/urandom of=inner/a bs=1M count=12; dd if=/dev/urandom of=inner/b bs=1M count=4",
        "for page in $(seq 0 37 1400); do dd if=/dev/urandom of=inner/a bs=8k count=1 seek=$page conv=notrunc; done",
        "rm inner/b; sync -f inner; fstrim inner; truncate -s 40M container/live/volume.img",
    ];
    let (mut chain, mut images) = (Vec::new(), Vec::new());
    for (number, change) in changes.iter().enumerate() {
        let name = format!("old.{number}.0");
        let parent = number.checked_sub(1).map(|it| format!("-p old.{it}.0"));
        shell(&format!(
            "cd /var/lib; {change}; sync -f inner; cd {CONTAINER}; btrfs subvolume snapshot -r live {name}
            btrfs send {} -f ../stream {name}",
            parent.as_deref().unwrap_or_default()
        ));
        let stream = fs::read("/var/lib/stream").unwrap();
        let digest = json!({"Ok": blake3::hash(&stream).to_string()});
        let end = format!("\0\0\0\0\ngatehouse-storage: {digest}\n");
        let snapshot = json!({"name": name, "size": 40 << 20, "is_incremental": parent.is_some()});
        chain.push(Stream {
            captured: json!({"snapshot": snapshot, "bytes": 0}),
            data: [
                &(stream.len() as u32).to_le_bytes()[..],
                &stream,
                end.as_bytes(),
            ]
            .concat(),
        });
        images.push(fs::read(format!("{CONTAINER}/{name}/volume.img")).unwrap());
    }
    shell(&format!("umount /var/lib/inner; umount -l {CONTAINER}"));
    for (count, mut image) in (1..).zip(images) {
        image.resize(40 << 20, 0);
        assert_same(&worker.restore(&chain[..count]), &image, count);
    }
}

/// Mounts a container that 0.3.0 has shrunk from 1280 to 500 MiB, on a disk with so much free space. Returns its size and options.
fn mount_shrunk_container(free_mebibytes: u32) -> String {
    let mut worker = Worker::start(32);
    shell(&format!(
        "cd {ROOT}/images; truncate -s 1280M data.1.btrfs; mkfs.btrfs -q --mixed data.1.btrfs; mount -o loop data.1.btrfs /mnt
        btrfs subvolume create /mnt/live; mkfs.ext4 -q -b4096 /mnt/live/volume.img 32M; btrfs filesystem resize 500M /mnt; umount /mnt
        fallocate -l $(($(df --output=avail -m . | tail -1) - {free_mebibytes}))M {ROOT}/logs"
    ));
    worker.copy = 1;
    worker.mount_volume();
    let mount = format!("findmnt -bno SIZE,OPTIONS {ROOT}/containers/data.1");
    shell(&mount).trim().to_owned()
}

#[test]
fn a_container_that_the_last_release_has_shrunk_is_mounted_whole_and_restricted() {
    let mount = mount_shrunk_container(1000);
    let expected = format!("{} rw,nosuid,nodev,noexec,noatime,", 1280 << 20);
    assert!(mount.starts_with(&expected), "{mount}");
}

#[test]
fn a_shrunk_container_is_not_expanded_on_a_full_disk() {
    let mount = mount_shrunk_container(100);
    assert!(mount.starts_with(&format!("{} ", 500 << 20)), "{mount}");
}

#[test]
fn the_manuals_script_reads_a_chain_without_gatehouse() {
    let manual = include_str!("../../../docs/design/volumes.md");
    let script = manual.split_once("```python\n").unwrap().1;
    let (worker, mut chain) = (Worker::start(32), Vec::new());
    fs::write("/var/lib/apply.py", script.split_once("```").unwrap().0).unwrap();
    for change in ["head -c 9M /dev/urandom >a", "rm a; sync -f .; fstrim ."] {
        shell(&format!("cd {MOUNT}; {change}"));
        point(&worker, &mut chain);
        let (mut chunks, mut file) = (&chain.last().unwrap().data[..], Vec::new());
        while let Some((length, rest)) = chunks.split_first_chunk().filter(|it| *it.0 != [0; 4]) {
            let (chunk, rest) = rest.split_at(u32::from_le_bytes(*length) as usize);
            file.extend(chunk);
            chunks = rest;
        }
        fs::write("/var/lib/link", file).unwrap();
        shell("cd /var/lib; zstd --decompress <link | python3 apply.py volume.img");
        let image = fs::read("/var/lib/volume.img").unwrap();
        assert_same(&image, &worker.frozen(), change);
    }
}
