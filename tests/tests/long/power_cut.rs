//! A volume loses no synced write, discard or zeroing in a power cut, and its tracker loads, on Debian's kernels.
//!
//! The machine's disks are ext4 and XFS behind nbdkit's write-back cache, which passes data on only for a flush. A copy of a disk's
//! file is therefore what a power cut would leave. The volume sends no flush.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use harness::folder::Folder;
use harness::process::Process;
use harness::tool::Tool;
use harness::{program, wait};

const PREPARE: &str = r#"
    mkfs.ext4 -q -d "$0" root 2G
    printf 'write %s agent\nwrite init init\nsif init mode 0100755\n' "$1" | debugfs -w root
    mkfs.ext4 -q -b4096 -Elazy_itable_init=0,lazy_journal_init=0 -Jsize=16 vdb 1G
    truncate -s 1G vdc
    mkfs.xfs -q vdc
"#;

/// Prints the first letters of the file's two blocks, of the control's file, and of the image's last three blocks.
const INSPECT: &str = r#"
    cp --sparse=always "$0" cut; mkdir -p host; mount -o loop cut host
    cp host/images/data.0.img host/control.img .; umount host
    letter() { dd if=$1 bs=4k skip=$2 count=1 status=none | tr -d '\0' | head -c 1 | grep . || echo -; }
    for image in data.0 control; do
        e2fsck -p $image.img >&2 || [ $? = 1 ] || [ $image = control ]
        debugfs -R 'cat file' $image.img >$image.file
    done
    echo $(letter data.0.file 0) $(letter data.0.file 1) $(letter control.file 0) $(letter data.0.img 8189) $(letter data.0.img 8190) $(letter data.0.img 8191)
"#;

/// What must be there after each cut. `?` is anything.
const CUTS: [(&str, &str); 8] = [
    ("control", "- - - - - -"),
    ("create", "a - ? - - -"),
    ("overwrite", "b - ? - - -"),
    ("append", "b c ? - - -"),
    ("write", "b c ? d d d"),
    ("discard", "b c ? d - d"),
    ("unmap", "b c ? - - d"),
    ("zero", "b c ? - - -"),
];

const MACHINE: &str = "-nodefaults -display none -serial stdio -accel tcg -cpu qemu64,+rdrand -m 1G -no-reboot \
    -drive file=root,format=raw,if=virtio,cache=unsafe \
    -drive file=nbd:unix:vdb.socket,format=raw,if=virtio -drive file=nbd:unix:vdc.socket,format=raw,if=virtio";

#[test]
fn on_debian_12() {
    survive("bookworm", "6.1.");
}

#[test]
fn on_debian_13() {
    survive("trixie", "6.12.");
}

fn survive(release: &str, kernel: &str) {
    let folder = Folder::new("power-cut").unwrap();
    let directory = folder.path();
    let root = program::build_folder().unwrap().join("hosts");
    let root = root.join(format!("qemu-{release}"));
    let image = fs::read_link(root.join("vmlinuz")).unwrap();
    assert!(image.to_string_lossy().contains(kernel), "{image:?}");
    fs::write(directory.join("init"), include_str!("power_cut.sh")).unwrap();
    let agent = program::binary("provisioner-agent").unwrap();
    let prepare = Tool::new("sh").args(["-ec", PREPARE]).args([&root, &agent]);
    prepare.folder(directory).succeed().unwrap();
    let _servers = ["vdb", "vdc"].map(|disk| serve(directory, disk));

    // The machine ends by itself if the test fails, and after half an hour in any case.
    let mut machine = Command::new("timeout")
        .args(["1800", "qemu-system-x86_64"])
        .args(MACHINE.split_whitespace())
        .arg("-kernel")
        .arg(root.join("vmlinuz"))
        .arg("-initrd")
        .arg(root.join("initrd.img"))
        .arg("-append")
        .arg("root=/dev/vda rw console=ttyS0 quiet panic=-1 mitigations=off init=/init")
        .current_dir(directory)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut keyboard = machine.stdin.take().unwrap();
    let (mut disk, mut found, mut log) = (String::new(), Vec::new(), String::new());
    for line in BufReader::new(machine.stdout.take().unwrap()).split(b'\n') {
        let line = String::from_utf8_lossy(&line.unwrap()).trim().to_owned();
        eprintln!("{line}");
        log += &format!("{line}\n");
        if let Some((_, name)) = line.split_once("DISK ") {
            name.clone_into(&mut disk);
        } else if let Some(name) = line.strip_prefix("CUT ") {
            let inspect = Tool::new("sh").args(["-ec", INSPECT, &disk]);
            let letters = inspect.folder(directory).succeed();
            found.push((
                name.to_owned(),
                letters.unwrap_or_else(|it| format!("{it:#}")),
            ));
            writeln!(keyboard).unwrap();
        } else if line == "DONE" {
            writeln!(keyboard).unwrap();
        }
    }
    machine.wait().unwrap();

    assert_eq!(found.len(), 2 * CUTS.len());
    for ((name, letters), (step, expected)) in found.iter().zip(CUTS.iter().cycle()) {
        let mut pairs = letters.chars().zip(expected.chars());
        let matches = pairs.all(|(letter, wanted)| wanted == '?' || letter == wanted);
        assert!(name == step && matches, "after {step}: {found:#?}");
    }
    for text in [
        " rw,nodev,relatime,nobarrier",
        r#""is_incremental":true"#,
        r#""tracking_error":null"#,
    ] {
        assert_eq!(log.matches(text).count(), 2, "{text}");
    }
}

fn serve(directory: &Path, disk: &str) -> Process {
    let socket = format!("{disk}.socket");
    let mut command = Command::new("nbdkit");
    command.args([
        "--foreground",
        "--unix",
        &socket,
        "--filter=cache",
        "file",
        disk,
    ]);
    command
        .arg("cache=writeback")
        .env("TMPDIR", directory)
        .current_dir(directory);
    let server = Process::start(disk, command, None, directory).unwrap();
    wait::until_true("nbdkit to listen", || directory.join(&socket).exists()).unwrap();
    server
}
