//! The system calls that a confined process may make: what a Go or C server needs for its files and a Unix socket.

#![forbid(unsafe_code)]

use std::collections::BTreeMap;

use libc::{c_int, c_long};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition,
    SeccompFilter, SeccompRule,
};

/// Landlock does not check connect, chmod, chown, truncate or signals, so they must never be listed.
const ALLOWED: &[&[c_long]] = &[
    // Files
    &[
        libc::SYS_read,
        libc::SYS_readv,
        libc::SYS_pread64,
        libc::SYS_write,
        libc::SYS_writev,
        libc::SYS_pwrite64,
        libc::SYS_lseek,
        libc::SYS_close,
        libc::SYS_fstat,
        libc::SYS_newfstatat,
        libc::SYS_statx,
        libc::SYS_getdents64,
        libc::SYS_getcwd,
        libc::SYS_readlinkat,
        libc::SYS_faccessat,
        libc::SYS_fsync,
        libc::SYS_fdatasync,
        libc::SYS_ftruncate,
        libc::SYS_flock,
        libc::SYS_unlinkat,
        libc::SYS_renameat,
        libc::SYS_renameat2,
    ],
    // Memory
    &[
        libc::SYS_brk,
        libc::SYS_munmap,
        libc::SYS_mremap,
        libc::SYS_mprotect,
        libc::SYS_madvise,
    ],
    // Threads and time
    &[
        libc::SYS_execve,
        libc::SYS_exit,
        libc::SYS_exit_group,
        libc::SYS_futex,
        libc::SYS_set_tid_address,
        libc::SYS_set_robust_list,
        libc::SYS_rseq,
        libc::SYS_sched_yield,
        libc::SYS_sched_getaffinity,
        libc::SYS_nanosleep,
        libc::SYS_clock_nanosleep,
        libc::SYS_clock_gettime,
        libc::SYS_gettimeofday,
        libc::SYS_restart_syscall,
        libc::SYS_rt_sigaction,
        libc::SYS_rt_sigprocmask,
        libc::SYS_rt_sigreturn,
        libc::SYS_sigaltstack,
        libc::SYS_getpid,
        libc::SYS_gettid,
        libc::SYS_getuid,
        libc::SYS_geteuid,
        libc::SYS_getgid,
        libc::SYS_getegid,
        libc::SYS_getrandom,
        libc::SYS_uname,
    ],
    // Serving
    &[
        libc::SYS_bind,
        libc::SYS_listen,
        libc::SYS_accept4,
        libc::SYS_shutdown,
        libc::SYS_getsockname,
        libc::SYS_getpeername,
        libc::SYS_setsockopt,
        libc::SYS_epoll_create1,
        libc::SYS_epoll_ctl,
        libc::SYS_epoll_pwait,
        libc::SYS_eventfd2,
        libc::SYS_pipe2,
        libc::SYS_ppoll,
    ],
    #[cfg(target_arch = "x86_64")]
    &[
        libc::SYS_arch_prctl,
        libc::SYS_getrlimit,
        libc::SYS_epoll_wait,
        libc::SYS_poll,
    ],
];

/// An argument's index, a mask, and the value that the masked argument must have.
type Condition = (u8, c_int, c_int);
const ALL: c_int = -1;
const SOCKET_TYPE: c_int = 0xf;

/// A call is allowed if all conditions of one of its rows hold.
const RESTRICTED: &[(c_long, &[Condition])] = &[
    // No further process, which would have limits of its own.
    (
        libc::SYS_clone,
        &[set(0, libc::CLONE_THREAD | libc::CLONE_FILES)],
    ),
    (
        libc::SYS_socket,
        &[(0, ALL, libc::AF_UNIX), (1, SOCKET_TYPE, libc::SOCK_STREAM)],
    ),
    // O_TRUNC also empties a file that is not opened for writing, which Landlock would allow.
    (libc::SYS_openat, &[(2, libc::O_TRUNC, 0)]),
    (libc::SYS_openat, &[(2, libc::O_ACCMODE, libc::O_WRONLY)]),
    (libc::SYS_openat, &[(2, libc::O_ACCMODE, libc::O_RDWR)]),
    // The parent must be able to measure and delete it.
    (libc::SYS_mkdirat, &[set(2, 0o700)]),
    // Other modes ignore RLIMIT_FSIZE.
    (libc::SYS_fallocate, &[(1, ALL, 0)]),
    // RLIMIT_DATA does not count shared anonymous memory.
    (libc::SYS_mmap, &[(3, libc::MAP_SHARED, 0)]),
    (libc::SYS_mmap, &[(3, libc::MAP_ANONYMOUS, 0)]),
    (libc::SYS_prlimit64, &[(0, ALL, 0)]),
    // F_DUPFD to F_SETLKW. The next one, F_SETOWN, sends signals.
    (libc::SYS_fcntl, &[(1, !7, 0)]),
    (libc::SYS_fcntl, &[(1, ALL, libc::F_OFD_SETLK)]),
    (libc::SYS_fcntl, &[(1, ALL, libc::F_OFD_SETLKW)]),
];

const fn set(index: u8, bits: c_int) -> Condition {
    (index, bits, bits)
}

/// Every other call fails with ENOSYS, after which runtimes fall back to an older one.
pub(crate) fn filter() -> Result<BpfProgram, BackendError> {
    let allowed = ALLOWED.iter().copied().flatten();
    let mut rules: BTreeMap<_, _> = allowed.map(|it| (*it, Vec::new())).collect();
    for (call, conditions) in RESTRICTED {
        let conditions = conditions.iter().map(|(index, mask, value)| {
            let operator = SeccompCmpOp::MaskedEq(mask.cast_unsigned().into());
            SeccompCondition::new(
                *index,
                SeccompCmpArgLen::Dword,
                operator,
                value.cast_unsigned().into(),
            )
        });
        let rule = SeccompRule::new(conditions.collect::<Result<_, _>>()?)?;
        rules.entry(*call).or_default().push(rule);
    }
    let denied = SeccompAction::Errno(libc::ENOSYS.cast_unsigned());
    let architecture = std::env::consts::ARCH.try_into()?;
    SeccompFilter::new(rules, denied, SeccompAction::Allow, architecture)?.try_into()
}
