//! Checks the declarations in `ffi.rs` against `infiniband/verbs.h`. Each size, offset and constant becomes a static
//! assertion in a C program, which the C compiler then evaluates.
use std::io::Write as _;
use std::mem::offset_of;
use std::process::{Command, Stdio};

use super::ffi::*;

/// Produces one condition for the offset and size of each field, given as `rust_field: "c_field"`.
macro_rules! fields {
    ($rust:ty, $c:literal, $($field:ident: $c_field:literal),+) => {
        vec![$(format!(
            "offsetof(struct {0}, {1}) == {2} && sizeof(((struct {0} *)0)->{1}) == {3}",
            $c, $c_field, offset_of!($rust, $field), field_size(|value: &$rust| &value.$field),
        )),+]
    };
}

fn field_size<T, F>(_field: fn(&T) -> &F) -> usize {
    size_of::<F>()
}

#[rustfmt::skip]
fn field_conditions() -> Vec<String> {
    [
        fields!(Context, "ibv_context", device: "device", operations: "ops", command_fd: "cmd_fd", async_fd: "async_fd"),
        fields!(Operations, "ibv_context_ops", poll: "poll_cq", notify: "req_notify_cq", post_shared: "post_srq_recv",
            post_send: "post_send", post_receive: "post_recv"),
        fields!(Queue, "ibv_cq", context: "context"),
        fields!(SharedQueue, "ibv_srq", context: "context"),
        fields!(SharedCreation, "ibv_srq_init_attr", context: "srq_context", requests: "attr.max_wr",
            parts: "attr.max_sge", limit: "attr.srq_limit"),
        fields!(Pair, "ibv_qp", context: "context", handle: "handle", number: "qp_num"),
        fields!(Channel, "ibv_comp_channel", context: "context", fd: "fd"),
        fields!(Region, "ibv_mr", context: "context", domain: "pd", address: "addr", length: "length",
            handle: "handle", local_key: "lkey", remote_key: "rkey"),
        fields!(ScatterGatherEntry, "ibv_sge", address: "addr", length: "length", local_key: "lkey"),
        fields!(SendRequest, "ibv_send_wr", id: "wr_id", next: "next", parts: "sg_list", part_count: "num_sge",
            opcode: "opcode", flags: "send_flags", immediate: "imm_data", remote_address: "wr.rdma.remote_addr",
            remote_key: "wr.rdma.rkey"),
        fields!(ReceiveRequest, "ibv_recv_wr", id: "wr_id", next: "next", parts: "sg_list", part_count: "num_sge"),
        fields!(Completion, "ibv_wc", id: "wr_id", status: "status", opcode: "opcode", vendor_error: "vendor_err",
            bytes: "byte_len", immediate: "imm_data", pair_number: "qp_num", source_pair: "src_qp", flags: "wc_flags"),
        fields!(Capabilities, "ibv_qp_cap", send_requests: "max_send_wr", receive_requests: "max_recv_wr",
            send_parts: "max_send_sge", receive_parts: "max_recv_sge", inline_bytes: "max_inline_data"),
        fields!(PairCreation, "ibv_qp_init_attr", context: "qp_context", send_queue: "send_cq",
            receive_queue: "recv_cq", shared_receives: "srq", capabilities: "cap", kind: "qp_type",
            all_signalled: "sq_sig_all"),
        fields!(Address, "ibv_ah_attr", gid: "grh.dgid", flow_label: "grh.flow_label", gid_index: "grh.sgid_index",
            hop_limit: "grh.hop_limit", traffic_class: "grh.traffic_class", lid: "dlid", service_level: "sl",
            path_bits: "src_path_bits", static_rate: "static_rate", is_global: "is_global", port: "port_num"),
        fields!(PairAttributes, "ibv_qp_attr", state: "qp_state", path_mtu: "path_mtu", receive_sequence: "rq_psn",
            send_sequence: "sq_psn", remote_pair: "dest_qp_num", access: "qp_access_flags", capabilities: "cap",
            address: "ah_attr", key_index: "pkey_index", reads_max: "max_rd_atomic",
            remote_reads_max: "max_dest_rd_atomic", not_ready_timer: "min_rnr_timer", port: "port_num",
            timeout: "timeout", retries: "retry_cnt", not_ready_retries: "rnr_retry", rate_limit: "rate_limit"),
        fields!(PortAttributes, "ibv_port_attr", state: "state", mtu_max: "max_mtu", mtu: "active_mtu", flags: "flags"),
        fields!(AsyncEvent, "ibv_async_event", element: "element", kind: "event_type"),
    ]
    .concat()
}

/// The sizes of the structs that this crate allocates and the library reads or writes.
fn size_conditions() -> Vec<String> {
    let exact = [
        ("ibv_srq_init_attr", size_of::<SharedCreation>()),
        ("ibv_sge", size_of::<ScatterGatherEntry>()),
        ("ibv_send_wr", size_of::<SendRequest>()),
        ("ibv_recv_wr", size_of::<ReceiveRequest>()),
        ("ibv_wc", size_of::<Completion>()),
        ("ibv_qp_init_attr", size_of::<PairCreation>()),
        ("ibv_qp_attr", size_of::<PairAttributes>()),
        ("ibv_async_event", size_of::<AsyncEvent>()),
    ];
    let exact = exact.into_iter().map(|(name, size)| format!("sizeof(struct {name}) == {size}"));
    exact.chain([format!("sizeof(struct ibv_port_attr) <= {}", size_of::<PortAttributes>())]).collect()
}

fn constant_conditions() -> Vec<String> {
    let constants = [
        ("IBV_QPT_RC", RELIABLE_CONNECTION),
        ("IBV_WR_RDMA_WRITE_WITH_IMM", WRITE_WITH_IMMEDIATE),
        ("IBV_WR_SEND", SEND),
        ("IBV_WC_RECV", RECEIVED_SEND),
        ("IBV_EVENT_PORT_ACTIVE", PORT_UP),
        ("IBV_EVENT_PORT_ERR", PORT_DOWN),
        ("IBV_SEND_SIGNALED", SIGNALLED.cast_signed()),
        ("IBV_SEND_INLINE", INLINE.cast_signed()),
        ("IBV_ACCESS_LOCAL_WRITE", ACCESS_LOCAL_WRITE),
        ("IBV_ACCESS_LOCAL_WRITE | IBV_ACCESS_REMOTE_WRITE", ACCESS_REMOTE_WRITE),
        ("IBV_QPS_INIT", INITIALISED),
        ("IBV_QPS_RTR", READY_TO_RECEIVE),
        ("IBV_QPS_RTS", READY_TO_SEND),
        ("IBV_PORT_ACTIVE", PORT_ACTIVE),
        ("IBV_QPF_GRH_REQUIRED", GRH_REQUIRED.into()),
        ("IBV_EVENT_DEVICE_FATAL", DEVICE_FATAL),
        ("IBV_QP_STATE", mask::STATE),
        ("IBV_QP_ACCESS_FLAGS", mask::ACCESS),
        ("IBV_QP_PKEY_INDEX", mask::KEY_INDEX),
        ("IBV_QP_PORT", mask::PORT),
        ("IBV_QP_AV", mask::ADDRESS),
        ("IBV_QP_PATH_MTU", mask::PATH_MTU),
        ("IBV_QP_TIMEOUT", mask::TIMEOUT),
        ("IBV_QP_RETRY_CNT", mask::RETRIES),
        ("IBV_QP_RNR_RETRY", mask::NOT_READY_RETRIES),
        ("IBV_QP_RQ_PSN", mask::RECEIVE_SEQUENCE),
        ("IBV_QP_MAX_QP_RD_ATOMIC", mask::READS_MAX),
        ("IBV_QP_MIN_RNR_TIMER", mask::NOT_READY_TIMER),
        ("IBV_QP_SQ_PSN", mask::SEND_SEQUENCE),
        ("IBV_QP_MAX_DEST_RD_ATOMIC", mask::REMOTE_READS_MAX),
        ("IBV_QP_DEST_QPN", mask::REMOTE_PAIR),
    ];
    constants.into_iter().map(|(name, value)| format!("({name}) == {value}")).collect()
}

/// Compiles the conditions as static assertions. The error is the compiler's output.
fn compile(conditions: &[String]) -> Result<(), String> {
    let mut command = Command::new("cc");
    command.args(["-fsyntax-only", "-x", "c", "-"]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut compiler = command.spawn().map_err(|error| format!("cc: {error}"))?;
    let mut program = "#include <stddef.h>\n#include <infiniband/verbs.h>\n".to_owned();
    program.extend(
        conditions.iter().map(|condition| format!("_Static_assert({condition}, \"{condition}\");\n")),
    );
    compiler.stdin.take().unwrap().write_all(program.as_bytes()).unwrap();
    let output = compiler.wait_with_output().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

#[test]
fn declarations_match_the_c_header() {
    if compile(&[]).is_err() {
        return println!("skipped: no C compiler with infiniband/verbs.h (libibverbs-dev)");
    }
    assert!(compile(&["sizeof(struct ibv_sge) == 1".to_owned()]).is_err(), "a wrong size must be detected");
    if let Err(output) = compile(&[field_conditions(), size_conditions(), constant_conditions()].concat()) {
        panic!("{output}");
    }
}
