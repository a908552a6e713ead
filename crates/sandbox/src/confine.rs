//! Takes a child's rights away between fork and exec.

use std::fmt::Display;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use landlock::{
    ABI, Access as _, AccessFs, PathBeneath, Ruleset, RulesetAttr as _, RulesetCreatedAttr as _,
    RulesetError, make_bitflags, path_beneath_rules,
};
use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;
use seccompiler::BpfProgram;

use crate::{Error, Sandbox, syscalls};

/// That of Linux 6.1. Newer kernels get the same rules, so that a test on one of them holds for Debian 12 too.
const LANDLOCK: ABI = ABI::V2;
const READABLE: [&str; 6] = [
    "/lib",
    "/lib64",
    "/usr/lib",
    "/usr/lib64",
    "/etc/ld.so.cache",
    "/dev/urandom",
];
/// etcd reserves 150 for itself.
const MAX_DESCRIPTORS: u64 = 256;
/// `_LINUX_CAPABILITY_VERSION_3`.
const CAPABILITY_VERSION: u32 = 0x2008_0522;

/// Prepared in the parent, because the child must not allocate.
pub(crate) struct Rules {
    files: OwnedFd,
    syscalls: BpfProgram,
}

impl Rules {
    pub(crate) fn new(directory: &Path) -> Result<Self, Error> {
        let unavailable = |cause: &dyn Display| Error::Unavailable(cause.to_string());
        let files = ruleset(File::open(directory)?).map_err(|it| unavailable(&it))?;
        Ok(Self {
            files: files.ok_or_else(|| unavailable(&"no Landlock"))?,
            syscalls: syscalls::filter().map_err(|it| unavailable(&it))?,
        })
    }

    fn enforce(&self) -> io::Result<()> {
        // This also keeps root from regaining its capabilities at exec.
        prctl::set_no_new_privs()?;
        let (mut header, none) = ([CAPABILITY_VERSION, 0], [0_u32; 6]);
        // SAFETY: capset(2) takes a header of two 32-bit words and two sets of three, which outlive the call. The other
        // calls take only integers, and close no descriptor before exec.
        unsafe {
            Errno::result(libc::syscall(
                libc::SYS_capset,
                header.as_mut_ptr(),
                none.as_ptr(),
            ))?;
            Errno::result(libc::syscall(
                libc::SYS_close_range,
                3,
                u32::MAX,
                libc::CLOSE_RANGE_CLOEXEC,
            ))?;
            Errno::result(libc::syscall(
                libc::SYS_landlock_restrict_self,
                self.files.as_raw_fd(),
                0,
            ))?;
        }
        seccompiler::apply_filter(&self.syscalls).map_err(|_| io::Error::last_os_error())
    }
}

/// `None` without Landlock.
fn ruleset(directory: File) -> Result<Option<OwnedFd>, RulesetError> {
    let read = AccessFs::from_read(LANDLOCK);
    // No symbolic links: the parent follows paths in the directory.
    let write = make_bitflags!(AccessFs::{WriteFile | MakeReg | MakeDir | MakeSock | RemoveFile | RemoveDir | Refer});
    let ruleset = Ruleset::default()
        .handle_access(AccessFs::from_all(LANDLOCK))?
        .create()?
        .add_rules(path_beneath_rules(READABLE, read))?
        .add_rule(PathBeneath::new(directory, read | write))?;
    Ok(ruleset.into())
}

pub(crate) fn before_exec(command: &mut Command, sandbox: &Sandbox<'_>, rules: Option<Rules>) {
    // The first two hold between polls. Mapped memory exceeds resident memory, hence the factor.
    let limits = [
        (
            Resource::RLIMIT_DATA,
            sandbox.memory_bytes.saturating_mul(2),
        ),
        (Resource::RLIMIT_FSIZE, sandbox.disk_bytes),
        (Resource::RLIMIT_NOFILE, MAX_DESCRIPTORS),
        (Resource::RLIMIT_CORE, 0),
    ];
    let confine = move || {
        prctl::set_pdeathsig(Signal::SIGKILL)?;
        for (resource, limit) in limits {
            let limit = limit.min(getrlimit(resource)?.1);
            setrlimit(resource, limit, limit)?;
        }
        rules.as_ref().map_or(Ok(()), Rules::enforce)
    };
    // SAFETY: the closure only makes system calls. It neither allocates nor takes a lock.
    unsafe { command.pre_exec(confine) };
}
