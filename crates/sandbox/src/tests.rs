//! Perl, which every Debian system has, plays the untrusted binary.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::os::unix::net::UnixListener;

use super::*;

const PERL: &str = "/usr/bin/perl";
const MIB: u64 = 1 << 20;

fn run(script: &str, timeout: Duration) -> Result<String, Error> {
    let directory = tempfile::tempdir().unwrap();
    fs::copy(PERL, directory.path().join("perl")).unwrap();
    fs::write(directory.path().join("script"), script).unwrap();
    let sandbox = Sandbox {
        directory: directory.path(),
        memory_bytes: 64 * MIB,
        disk_bytes: 16 * MIB,
        deadline: Instant::now() + timeout,
        allows_unconfined: false,
    };
    let mut process = sandbox.spawn("perl", &["script"])?;
    while process.poll()?.is_none() {
        thread::sleep(POLL);
    }
    Ok(process.output()?)
}

#[test]
fn nothing_outside_the_directory_is_reachable() {
    let outside = tempfile::tempdir().unwrap();
    let key = outside.path().join("key");
    let _unix = UnixListener::bind(outside.path().join("socket")).unwrap();
    let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
    let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
    let variables = format!(
        "($d, $tcp, $udp, $parent) = ('{}', {}, {}, {});",
        outside.path().display(),
        tcp.local_addr().unwrap().port(),
        udp.local_addr().unwrap().port(),
        std::process::id()
    );
    for attempt in [
        "open F, qq($d/key)",
        "open F, qq(>$d/new)",
        "opendir F, $d",
        "truncate qq($d/key), 0",
        "sysopen F, qq($d/key), 01003", // O_TRUNC, for neither reading nor writing
        "chmod 0644, qq($d/key)",
        &format!("0 == syscall {}, 0, qq($d/key), 0", libc::SYS_unlinkat),
        "link qq($d/key), 'hard'",
        "symlink qq($d/key), 'soft'",
        "socket(S, 1, 1, 0) && connect S, pack 'SZ*', 1, qq($d/socket)",
        "socket(S, 2, 1, 0) && connect S, pack 'SnC4x8', 2, $tcp, 127, 0, 0, 1",
        "socket(S, 2, 2, 0) && send S, 'x', 0, pack 'SnC4x8', 2, $udp, 127, 0, 0, 1",
        "open F, qq(/proc/$parent/status)",
        "kill 0, $parent",
        "$p = fork; exit if $p eq '0'; $p",
        "$ENV{PATH}",
    ] {
        fs::write(&key, "secret").unwrap();
        let script = format!("{variables} print do {{ {attempt} }} ? 'allowed' : 'denied'");
        assert_eq!(
            run(&script, Duration::from_mins(1)).unwrap(),
            "denied",
            "{attempt}"
        );
        assert_eq!(fs::read(&key).unwrap(), b"secret", "{attempt}");
        let mut unconfined = Command::new(PERL);
        unconfined.args(["-e", &script]).current_dir(outside.path());
        assert_eq!(unconfined.output().unwrap().stdout, b"allowed", "{attempt}");
    }
}

#[test]
fn each_limit_stops_the_process() {
    let hidden = format!(
        "sysopen F, '.', {}; syscall {}, 0, 1, 1, 1, fileno F, 0; close F",
        libc::O_TMPFILE | libc::O_RDWR,
        libc::SYS_mmap
    );
    for (script, seconds, limit) in [
        ("", 0, "time"),
        (&hidden, 60, "disk"),
        ("push @a, 'x' x 1e6 for 1..80", 60, "memory"),
        (
            "for (1..20) { open F, qq(>$_); print F 'x' x 1e6 }",
            60,
            "disk",
        ),
        ("print 'x' x 15e6", 60, "disk"),
        ("open F, qq(>$_) for 1..1100", 60, "file"),
    ] {
        let result = run(
            &format!("{script}; sleep 100"),
            Duration::from_secs(seconds),
        );
        assert!(
            matches!(result, Err(Error::Limit(it)) if it == limit),
            "{script}: {result:?}"
        );
    }
}

#[test]
fn without_landlock_nothing_runs() {
    use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

    let hidden = || {
        let filter = SeccompFilter::new(
            [(libc::SYS_landlock_create_ruleset, Vec::new())].into(),
            SeccompAction::Allow,
            SeccompAction::Errno(libc::EPERM.cast_unsigned()),
            std::env::consts::ARCH.try_into().unwrap(),
        );
        seccompiler::apply_filter(&BpfProgram::try_from(filter.unwrap()).unwrap()).unwrap();
        run("", Duration::from_mins(1))
    };
    let result = thread::spawn(hidden).join().unwrap();
    assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");
}
