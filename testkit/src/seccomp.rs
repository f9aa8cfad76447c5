//! A seccomp filter that refuses what Docker's default profile refuses (moby, profiles/seccomp/default.json), among the
//! system calls that DWCP and its tests might use. It imitates a container for tests, and is not a sandbox.
use nix::libc::{self, BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W};

/// The filter as an array of `struct sock_filter`, which is the format of `bwrap --seccomp`. It does not check the
/// architecture, because the tests run only native programs.
#[must_use]
pub fn container_filter() -> Vec<u8> {
    // The number of the system call is the first field of `struct seccomp_data`.
    let mut filter = instruction(BPF_LD | BPF_W | BPF_ABS, 0, 0);
    for &number in REFUSED {
        filter.extend(instruction(BPF_JMP | BPF_JEQ, 1, number as u32));
        filter.extend(instruction(BPF_RET, 0, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32));
    }
    filter.extend(instruction(BPF_RET, 0, libc::SECCOMP_RET_ALLOW));
    filter
}

fn instruction(code: u32, jump_if_false: u8, operand: u32) -> Vec<u8> {
    [&(code as u16).to_ne_bytes()[..], &[0, jump_if_false], &operand.to_ne_bytes()].concat()
}

const REFUSED: &[libc::c_long] = &[
    libc::SYS_bpf,
    libc::SYS_fanotify_init,
    libc::SYS_fsopen,
    libc::SYS_get_mempolicy,
    libc::SYS_io_uring_enter,
    libc::SYS_io_uring_register,
    libc::SYS_io_uring_setup,
    libc::SYS_kcmp,
    libc::SYS_mbind,
    libc::SYS_mount,
    libc::SYS_move_mount,
    libc::SYS_open_by_handle_at,
    libc::SYS_open_tree,
    libc::SYS_perf_event_open,
    libc::SYS_pidfd_getfd,
    libc::SYS_quotactl,
    libc::SYS_set_mempolicy,
    libc::SYS_setns,
    libc::SYS_umount2,
    libc::SYS_unshare,
];
