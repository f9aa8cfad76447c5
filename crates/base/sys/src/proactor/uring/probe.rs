//! Probes which io_uring features the kernel, its sysctls and the resource limits allow. Each unavailable feature gets
//! a one-line reason.
#![expect(unsafe_code, reason = "registers the pool with the ring")]

use io_uring::{Builder, IoUring, cqueue, opcode, squeue, types};
use nix::errno::Errno;
use nix::sys::resource::{Resource, getrlimit};

use super::streams::REPORT_USAGE;
use super::user_data::UserData;
use crate::buffers::Pool;
use crate::proactor::{Features, errno_of};

type RingBuilder = Builder<squeue::Entry, cqueue::Entry>;

/// Creates a ring with every setup flag that the kernel accepts, or explains why it cannot.
pub(super) fn open_ring(entries: u32, completions: u32, features: &mut Features) -> Result<IoUring, String> {
    let mut accepted = IoUring::builder();
    accepted.setup_clamp().dontfork();
    let plain = accepted.build(PROBE_ENTRIES).map_err(|error| explain_ring(errno_of(error)))?;
    require_features(&plain)?;
    let mut grant = |name, set: fn(&mut RingBuilder)| {
        let mut candidate = accepted.clone();
        set(&mut candidate);
        let built = candidate.build(PROBE_ENTRIES).map(|_| accepted = candidate);
        let outcome = built.map_err(|error| explain_flag(errno_of(error)));
        let granted = outcome.is_ok();
        features.record(name, outcome);
        granted
    };
    grant("SUBMIT_ALL", |ring| {
        ring.setup_submit_all();
    });
    grant("SINGLE_ISSUER", |ring| {
        ring.setup_single_issuer();
    });
    let deferred = grant("DEFER_TASKRUN", |ring| {
        ring.setup_defer_taskrun().setup_taskrun_flag();
    });
    if deferred {
        features.refused("COOP_TASKRUN", "superseded by DEFER_TASKRUN");
    } else {
        grant("COOP_TASKRUN", |ring| {
            ring.setup_coop_taskrun().setup_taskrun_flag();
        });
    }
    let completions = completions.max(2 * entries).next_power_of_two();
    accepted.setup_cqsize(completions).build(entries).map_err(|error| explain_ring(errno_of(error)))
}

/// Checks for the features that the backend requires, all of which are in Linux 5.13.
fn require_features(ring: &IoUring) -> Result<(), String> {
    let parameters = ring.params();
    let needs = [
        (parameters.is_feature_nodrop(), "NODROP"),
        (parameters.is_feature_ext_arg(), "EXT_ARG"),
        (parameters.is_feature_fast_poll(), "FAST_POLL"),
        (parameters.is_feature_resource_tagging(), "RSRC_TAGS (Linux 5.13)"),
    ];
    match needs.iter().find(|(present, _)| !present) {
        Some((_, name)) => Err(format!("the kernel lacks IORING_FEAT_{name}")),
        None => Ok(()),
    }
}

/// Whether the kernel supports SEND_ZC with usage reports (Linux 6.2). The probe uses an invalid descriptor, because
/// the kernel validates the flags first.
pub(super) fn zero_copy(ring: &mut IoUring) -> Result<(), String> {
    let entry = opcode::SendZc::new(types::Fd(-1), std::ptr::null(), 0).zc_flags(REPORT_USAGE).build();
    let entry = entry.user_data(UserData::Ignored.encode());
    // SAFETY: the entry refers to no memory.
    if unsafe { ring.submission().push(&entry) }.is_err() {
        return Err("the submission queue is full".to_owned());
    }
    ring.submit_and_wait(1).map_err(|error| errno_of(error).desc().to_owned())?;
    match ring.completion().next().map(|completion| Errno::from_raw(-completion.result())) {
        Some(Errno::EBADF) => Ok(()),
        Some(Errno::EINVAL) => Err("the kernel does not report when it copies (Linux 6.2)".to_owned()),
        Some(errno) => Err(errno.desc().to_owned()),
        None => Err("the probe did not complete".to_owned()),
    }
}

/// Lets the ring's kernel threads run on all CPUs of the process (Linux 5.14). Some kernels would confine them to the
/// CPU of the thread that submits.
pub(super) fn unpin_kernel_threads(ring: &IoUring) -> Result<(), Errno> {
    let cpus = crate::topology::process_cpus()?;
    // SAFETY: a `cpu_set_t` is an array of integers, for which all zeros are valid.
    let mut mask: libc::cpu_set_t = unsafe { std::mem::zeroed() };
    for cpu in (0..nix::sched::CpuSet::count()).filter(|cpu| cpus.is_set(*cpu) == Ok(true)) {
        // SAFETY: `CpuSet::count` is the number of bits in a `cpu_set_t`.
        unsafe { libc::CPU_SET(cpu, &mut mask) };
    }
    ring.submitter().register_iowq_aff(&mask).map_err(errno_of)
}

/// Registers the pool's large buffers as one buffer. Registered memory stays resident even if it is unused.
pub(super) fn register_buffers(ring: &IoUring, pool: &Pool) -> Result<(), String> {
    let large = libc::iovec { iov_base: pool.mapping().start().cast(), iov_len: pool.large_bytes() };
    // SAFETY: the range lies in the pool's mapping, which outlives the ring: the proactor drops the ring first.
    let registered = unsafe { ring.submitter().register_buffers(&[large]) };
    registered.map_err(|error| match errno_of(error) {
        Errno::ENOMEM => format!("RLIMIT_MEMLOCK {}", limit_text(Resource::RLIMIT_MEMLOCK)),
        errno => errno.desc().to_owned(),
    })
}

/// Registers a sparse file table of `wanted` entries, capped at RLIMIT_NOFILE, and returns its size.
pub(super) fn register_files(ring: &IoUring, wanted: u32) -> Result<u32, String> {
    let (allowed, _) = getrlimit(Resource::RLIMIT_NOFILE).map_err(|errno| errno.desc().to_owned())?;
    let count = wanted.min(u32::try_from(allowed).unwrap_or(u32::MAX));
    if count == 0 {
        return Ok(0);
    }
    match ring.submitter().register_files_sparse(count).map_err(errno_of) {
        Ok(()) => Ok(count),
        Err(Errno::EINVAL) => Err("the kernel lacks sparse tables (Linux 5.19)".to_owned()),
        Err(errno) => Err(errno.desc().to_owned()),
    }
}

fn explain_ring(errno: Errno) -> String {
    match errno {
        Errno::ENOSYS => "the kernel or a seccomp filter does not support it".to_owned(),
        Errno::EPERM => match disabled_sysctl() {
            Some(value) => format!("sysctl kernel.io_uring_disabled is {value}"),
            None => "not permitted (seccomp or a security module)".to_owned(),
        },
        Errno::ENOMEM => format!("no memory (RLIMIT_MEMLOCK {})", limit_text(Resource::RLIMIT_MEMLOCK)),
        errno => errno.desc().to_owned(),
    }
}

fn explain_flag(errno: Errno) -> String {
    match errno {
        Errno::EINVAL => "the kernel does not support it".to_owned(),
        errno => errno.desc().to_owned(),
    }
}

/// The value of `kernel.io_uring_disabled`, unless it is 0.
fn disabled_sysctl() -> Option<String> {
    let text = std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled").ok()?;
    let value = text.trim().to_owned();
    (value != "0").then_some(value)
}

fn limit_text(resource: Resource) -> String {
    match getrlimit(resource) {
        Ok((soft, _)) if soft == nix::libc::RLIM_INFINITY => "unlimited".to_owned(),
        Ok((soft, _)) if soft >= 1 << 20 => format!("{} MiB", soft >> 20),
        Ok((soft, _)) => format!("{} KiB", soft >> 10),
        Err(errno) => errno.desc().to_owned(),
    }
}

/// Size of the rings that are used only for probing.
const PROBE_ENTRIES: u32 = 4;
