//! Runs a program as on a host that was booted with `ipv6.disable=1`.

use std::io;
use std::mem::offset_of;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use nix::libc::{self, seccomp_data, sock_filter, sock_fprog};

/// Makes `socket(AF_INET6, ...)` fail with EAFNOSUPPORT in the program, by a seccomp filter.
pub fn disable_ipv6(command: &mut Command) {
    let step = |code: u32, k: u32, jf| sock_filter {
        code: code as u16,
        jt: 0,
        jf,
        k,
    };
    let load = |offset: usize| step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset as u32, 0);
    let unless = |value, skip| step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, value, skip);
    let mut filter = [
        load(offset_of!(seccomp_data, nr)),
        unless(libc::SYS_socket as u32, 3),
        load(offset_of!(seccomp_data, args)),
        unless(libc::AF_INET6 as u32, 1),
        step(
            libc::BPF_RET,
            libc::SECCOMP_RET_ERRNO | libc::EAFNOSUPPORT as u32,
            0,
        ),
        step(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
    ];
    let install = move || {
        let program = sock_fprog {
            len: filter.len() as u16,
            filter: filter.as_mut_ptr(),
        };
        nix::sys::prctl::set_no_new_privs()?;
        let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
        // SAFETY: `program` and the filter it points to outlive the call, and the kernel copies them.
        match unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    };
    // SAFETY: between fork and exec the closure makes two system calls; it neither allocates nor locks.
    unsafe { command.pre_exec(install) };
}
