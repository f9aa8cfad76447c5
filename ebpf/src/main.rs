//! The eBPF programs that the dataplane attaches: [`classifier`] to the egress and ingress of each interface, [`guard`]
//! before it, and [`sockops`] to a cgroup. On the host this file is a stub; `cargo xtask build-ebpf` builds the
//! programs.
#![cfg_attr(target_arch = "bpf", no_std, no_main)]
#![cfg_attr(
    target_arch = "bpf",
    expect(
        unsafe_code,
        reason = "map entries and contexts are raw pointers, program symbols have fixed names"
    )
)]

#[cfg(target_arch = "bpf")]
mod classifier;
#[cfg(target_arch = "bpf")]
mod flow_order;
#[cfg(target_arch = "bpf")]
mod guard;
#[cfg(target_arch = "bpf")]
mod maps;
#[cfg(target_arch = "bpf")]
mod path_rates;
#[cfg(target_arch = "bpf")]
mod sockops;

/// The licence declared to the kernel. None of the helpers used here requires a particular one.
#[cfg(target_arch = "bpf")]
#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 11] = *b"Apache-2.0\0";

#[cfg(target_arch = "bpf")]
#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    // The verifier refuses any program in which this can be reached.
    loop {}
}

#[cfg(not(target_arch = "bpf"))]
fn main() {
    eprintln!("dwcp-ebpf runs in the kernel: build it with `cargo xtask build-ebpf`");
    std::process::exit(2);
}
