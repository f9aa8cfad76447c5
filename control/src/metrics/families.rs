//! Declares every metric family. Aliases are untyped because newer exposition formats would merge `x` and `x_total`
//! into one family.

/// A metric family.
#[derive(Debug, Clone, Copy)]
pub(super) struct Family {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) help: &'static str,
}

/// The Prometheus metric type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
    Summary,
    Untyped,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
            Self::Summary => "summary",
            Self::Untyped => "untyped",
        }
    }
}

macro_rules! families {
    ($($name:literal $kind:ident $help:literal;)*) => {
        /// Every family.
        pub(super) const FAMILIES: &[Family] = &[$(Family { name: $name, kind: Kind::$kind, help: $help },)*];
    };
}

families! {
    "dwcp_amst_active_streams" Gauge "Open lanes; absent while the node is disabled.";
    "dwcp_amst_bytes_sent_total" Counter "Bytes sent on lanes, including framing and encryption overhead.";
    "dwcp_amst_bytes_received_total" Counter "Bytes received on lanes, including framing and encryption overhead.";
    "dwcp_amst_bytes_sent" Untyped "Alias of dwcp_amst_bytes_sent_total.";
    "dwcp_amst_bytes_received" Untyped "Alias of dwcp_amst_bytes_received_total.";
    "dwcp_amst_stream_errors_total" Counter "Lanes closed by an error.";
    "dwcp_amst_stream_errors" Untyped "Alias of dwcp_amst_stream_errors_total.";
    "dwcp_amst_connection_duration_seconds" Histogram "Lifetime of closed lanes.";
    "dwcp_amst_mode_transitions_total" Counter "Changes between datacenter and internet mode.";
    "dwcp_mode_info" Gauge "1 for the configured mode.";
    "dwcp_v3_rollout_percentage" Gauge "Share of this node's transfers on which learned models may act.";
    "dwcp_rollout_state" Gauge "1 for the state of the running or last rollout.";
    "dwcp_rollout_transfers_total" Counter "Ended transfers by group: v3 if models may act on them, otherwise v1. Errors in the request are not counted.";
    "dwcp_rollout_bytes_total" Counter "Uncompressed bytes of the transfers in dwcp_rollout_transfers_total.";
    "dwcp_data_latency_seconds" Histogram "Time that sampled chunks spend being read, hashed, decoded and written. It excludes compression and waiting for the network.";
    "dwcp_data_latency_p99_ms" Gauge "99th percentile of dwcp_data_latency_seconds over 5 minutes, as the upper bound of its bucket; NaN without chunks.";
    "dwcp_amst_bytes_resent_total" Counter "Bytes retransmitted, including framing.";
    "dwcp_amst_send_latency_seconds" Histogram "Time from queueing a send to its completion.";
    "dwcp_transport_latency_milliseconds" Gauge "Median of dwcp_amst_send_latency_seconds since the dataplane started (bucket upper bound); NaN before the first send.";
    "dwcp_transport_backlogged" Gauge "Whether transfers are in progress, 0 or 1.";
    "dwcp_link_capacity_bytes_per_second" Gauge "Speed of each network interface that reports one.";
    "dwcp_transport_active_streams" Gauge "Alias of dwcp_amst_active_streams.";
    "dwcp_transport_bytes_sent_total" Counter "Alias of dwcp_amst_bytes_sent_total.";
    "dwcp_transport_bytes_received_total" Counter "Alias of dwcp_amst_bytes_received_total.";
    "dwcp_hde_bytes_original_total" Counter "Bytes before compression.";
    "dwcp_hde_bytes_compressed_total" Counter "Bytes after compression.";
    "dwcp_hde_baselines_synced" Gauge "Versions of sent files that this node stores as baselines for delta encoding.";
    "dwcp_hde_baseline_bytes" Gauge "Total size of the stored baselines.";
    "dwcp_hde_dictionary_size_bytes" Gauge "Memory used by compression dictionaries for small files.";
    "dwcp_hde_tunnel_memory_bytes" Gauge "Memory used for the compression history of tunnels.";
    "dwcp_hde_ml_algorithm_usage" Gauge "Fraction of chunks and packs for which each compression algorithm was selected since the dataplane started; 0 before the first.";
    "dwcp_hde_selector_requests_total" Counter "Successful requests to /api/v1/compression/select. The workers' decisions are in dwcp_ml_decisions_total.";
    "dwcp_hde_selector_seconds" Histogram "Time to answer a request to /api/v1/compression/select after its body was read.";
    "dwcp_hde_selector_trials_total" Counter "Chunks that were encoded with the choices of both the heuristic and the model.";
    "dwcp_hde_selector_accuracy" Gauge "Fraction of the last 1,000 trials in which the model's choice cost at most 5 % more than the heuristic's; absent before 100 trials.";
    "dwcp_hde_selector_host_slowdown" Gauge "Encoding time on this host divided by that of the selector's reference host; absent before the first adaptive decision.";
    "dwcp_hde_delta_encoding_ratio" Gauge "Fraction of bytes saved in delta-encoded chunks (1 - delta bytes / original bytes); NaN before the first.";
    "dwcp_hde_delta_hit_rate" Gauge "Fraction of files for which both sender and receiver had a previous version; NaN before the first.";
    "dwcp_hde_delta_chunks_unmade_total" Counter "Delta-encoded chunks that this node could not decode and that were resent in full.";
    "dwcp_hde_reused_bytes_total" Counter "Bytes that finished incoming transfers took from moved, copied or similar files.";
    "dwcp_hde_matched_bytes_total" Counter "Bytes that finished incoming transfers took from the old versions of their files.";
    "dwcp_hde_compression_ratio" Gauge "Original bytes divided by compressed bytes over 5 minutes; NaN until 1 MiB was compressed.";
    "dwcp_compression_ratio" Gauge "Percent saved by compression over 5 minutes; NaN until 1 MiB was compressed.";
    "dwcp_requests_total" Counter "Transfers started on this node that have ended. Cancelled transfers, dry runs and interruptions are not counted.";
    "dwcp_errors_total" Counter "Transfers in dwcp_requests_total that failed completely or partially.";
    "dwcp_request_errors_total" Counter "Transfers in dwcp_errors_total that failed only because a requested path is missing, not permitted or of an unsupported type.";
    "dwcp_error_rate" Gauge "Percentage of the transfers that ended in the last 5 minutes that failed.";
    "dwcp_fault_rate" Gauge "The same as dwcp_error_rate, without the transfers in dwcp_request_errors_total.";
    "dwcp_errors_by_type_total" Counter "Errors by component and type.";
    "dwcp_throughput_bytes" Gauge "Uncompressed payload bytes per second in both directions over one minute; NaN while idle.";
    "dwcp_integrity_failures_total" Counter "Objects or chunks whose digest or checksum did not match.";
    "dwcp_transfers_active" Gauge "Transfers started on this node that have not ended.";
    "dwcp_incoming_transfers_active" Gauge "Running transfers that a peer started; this node receives its sends and serves its fetches.";
    "dwcp_incoming_transfers_total" Counter "Ended attempts of transfers that a peer started, by outcome. Dry runs are not counted.";
    "dwcp_incoming_bytes_total" Counter "Uncompressed bytes moved by transfers that a peer started, excluding data that the receiver already had.";
    "dwcp_incoming_deleted_entries_total" Counter "Files, links and directories that a peer's transfers deleted on this node.";
    "dwcp_path_up" Gauge "0 if a path is down, otherwise 1. Only peers with several paths have path metrics.";
    "dwcp_path_standby" Gauge "1 if a path is used only if the other paths to its peer fail.";
    "dwcp_path_lanes" Gauge "Open lanes on a path, for all purposes.";
    "dwcp_path_failures_total" Counter "Times that a path has stopped working.";
    "dwcp_path_sent_bytes_total" Counter "Bytes that the peer has acknowledged on a path.";
    "dwcp_path_received_bytes_total" Counter "Bytes that have arrived on a path.";
    "dwcp_path_rtt_seconds" Gauge "The latest RTT of a path.";
    "dwcp_path_capacity_bytes_per_second" Gauge "The rate at which a path can send, as last measured and within the configured limits.";
    "dwcp_peers" Gauge "Configured peers by state: up (lanes are open), idle (no lane is needed), down (the last lane failed).";
    "dwcp_enabled" Gauge "Whether the node is enabled in the configuration, 0 or 1.";
    "dwcp_config_loaded" Gauge "0 if the last configuration load failed and the previous configuration is in use, otherwise 1.";
    "dwcp_config_last_reload_successful" Gauge "Alias of dwcp_config_loaded, under the name that other exporters use.";
    "dwcp_config_reload_success_timestamp_seconds" Gauge "Alias of dwcp_config_last_load_timestamp_seconds, under the name that other exporters use.";
    "dwcp_draining" Gauge "Whether the node is draining, 0 or 1.";
    "dwcp_config_last_load_timestamp_seconds" Gauge "Unix time at which the active configuration was loaded.";
    "dwcp_manager_uptime_seconds" Gauge "Time since control started.";
    "dwcp_manager_component_healthy" Gauge "Whether an enabled component is healthy, 0 or 1.";
    "dwcp_manager_circuit_breaker_state" Gauge "State of the node's circuit breaker: 0 closed, 1 half-open, 2 open.";
    "dwcp_manager_circuit_breaker_failures_total" Counter "Failures that the circuit breaker counted.";
    "dwcp_manager_circuit_breaker_failures" Untyped "Alias of dwcp_manager_circuit_breaker_failures_total.";
    "dwcp_peer_circuit_breaker_state" Gauge "State of each peer's circuit breaker: 0 closed, 1 half-open, 2 open.";
    "dwcp_peer_circuit_breaker_failures_total" Counter "Interrupted attempts that a peer's circuit breaker counted.";
    "dwcp_manager_recovery_attempts_total" Counter "Attempts to recover a failed component.";
    "dwcp_manager_recovery_success_total" Counter "Successful recoveries of a failed component.";
    "dwcp_component_health" Gauge "0 if the component is unhealthy, otherwise 1 (also if it is disabled).";
    "dwcp_component_state" Gauge "1 for the component's current state.";
    "dwcp_dataplane_connected" Gauge "Whether the dataplane is attached, 0 or 1.";
    "dwcp_dataplane_restarts_total" Counter "Dataplane restarts that control has observed.";
    "dwcp_dataplane_heartbeat_age_seconds" Gauge "Age of the oldest dataplane heartbeat; NaN if no dataplane is attached.";
    "dwcp_dataplane_events_garbage_total" Counter "Dataplane events that were malformed or unexpected.";
    "dwcp_dataplane_resident_memory_bytes" Gauge "Resident memory of the dataplane.";
    "dwcp_dataplane_cpu_seconds_total" Counter "User and system CPU time of the dataplane.";
    "dwcp_dataplane_copied_bytes_total" Counter "Payload bytes of transfers and orders that were copied in user space.";
    "dwcp_dataplane_direct_read_bytes_total" Counter "Bytes read with direct I/O.";
    "dwcp_dataplane_direct_written_bytes_total" Counter "Bytes written with direct I/O.";
    "dwcp_dataplane_zero_copy_sent_bytes_total" Counter "Bytes that the kernel sent over TCP without copying them.";
    "dwcp_dataplane_handshakes_total" Counter "Lane handshakes by result.";
    "dwcp_relay_bytes_total" Counter "Bytes that this node has relayed for other members.";
    "dwcp_relay_connections" Gauge "Connections that this node is relaying.";
    "dwcp_relayed_peers" Gauge "Peers to which this node has dialled open lanes through a relay.";
    "dwcp_dataplane_io_backend" Gauge "1 for the I/O backend that the workers use.";
    "dwcp_dataplane_core_streams" Gauge "Open lanes per worker.";
    "dwcp_dataplane_core_bytes_sent_total" Counter "Bytes sent by a worker.";
    "dwcp_dataplane_core_bytes_received_total" Counter "Bytes received by a worker.";
    "dwcp_dataplane_core_busy_seconds_total" Counter "User and system CPU time of a worker's thread.";
    "dwcp_dataplane_core_cqe_total" Counter "Completions that a worker reaped.";
    "dwcp_dataplane_core_sqe_full_total" Counter "Times that a worker's submission queue was full.";
    "dwcp_rdma_up" Gauge "Whether lanes can use this RDMA port, 0 or 1.";
    "dwcp_rdma_lanes" Gauge "Lanes over RDMA queue pairs.";
    "dwcp_rdma_bytes_sent_total" Counter "Frame bytes sent over RDMA queue pairs.";
    "dwcp_rdma_bytes_received_total" Counter "Frame bytes received over RDMA queue pairs.";
    "dwcp_rdma_lanes_lost_total" Counter "RDMA lanes closed by an error; the affected peer temporarily falls back to TCP.";
    "dwcp_ebpf_program_loaded" Gauge "Whether an eBPF program is attached, 0 or 1.";
    "dwcp_ebpf_class_packets_total" Counter "Packets by class, direction and CPU.";
    "dwcp_ebpf_class_bytes_total" Counter "Bytes by class, direction and CPU.";
    "dwcp_ebpf_unread_packets_total" Counter "Packets that were not classified because they are fragments or have malformed headers.";
    "dwcp_ebpf_guard_packets_total" Counter "Packets to the guarded peer port by verdict.";
    "dwcp_ebpf_departures_total" Counter "Packets in classes with a per-peer rate limit that were delayed, or dropped because their departure time was beyond the horizon.";
    "dwcp_tunnel_up" Gauge "Whether the tunnel is listening, 0 or 1.";
    "dwcp_tunnel_connections" Gauge "Open connections of the tunnel.";
    "dwcp_tunnel_connections_total" Counter "Connections accepted by the tunnel.";
    "dwcp_tunnel_refused_total" Counter "Tunnel connections that could not be connected to the target.";
    "dwcp_tunnel_bytes_sent_total" Counter "Bytes sent to the tunnel's target.";
    "dwcp_tunnel_bytes_received_total" Counter "Bytes received from the tunnel's target.";
    "dwcp_tunnel_peer_lanes" Gauge "Open tunnel lanes per peer.";
    "dwcp_tunnel_peer_lanes_lost_total" Counter "Tunnel lanes lost while connections were open; the connections continued.";
    "dwcp_tunnel_peer_accepted_total" Counter "Connections to this node's targets that a peer requested.";
    "dwcp_tunnel_peer_refused_total" Counter "Connections requested by a peer that were refused because the target is not allowed or did not respond.";
    "dwcp_acp_consensus_latency_seconds" Histogram "Time from submitting a command on this node to applying it on this node, by algorithm.";
    "dwcp_acp_fault_recovery_seconds" Histogram "Time from detecting a fault (an abandoned leader or an undecided probe) to the next command applied on this node, by algorithm.";
    "dwcp_acp_quorum_formation_seconds" Histogram "Time from accepting a proposal on this node until a quorum supports it.";
    "dwcp_acp_finalization_seconds" Histogram "Time from accepting a proposal on this node until it is ordered: probable (decided by a sample) or certain (decided by a quorum).";
    "dwcp_acp_round_seconds" Histogram "Time between consecutive certified vertices of this node (bullshark only).";
    "dwcp_acp_consensus_failures_total" Counter "Probes that the cluster did not decide within 15 s.";
    "dwcp_acp_transactions_total" Counter "Commands applied since control started, by algorithm.";
    "dwcp_acp_messages_total" Counter "Consensus messages by algorithm and kind: sent, received, dropped (queue full), refused (invalid).";
    "dwcp_acp_deciding" Gauge "Whether the cluster decided the last probe, 0 or 1.";
    "dwcp_acp_epoch" Gauge "Current epoch; each change of membership, protocol or committee starts a new one.";
    "dwcp_acp_epochs_total" Counter "Epochs started since control started.";
    "dwcp_acp_position" Gauge "Last position in the total order that this node applied.";
    "dwcp_acp_leaders_given_up_total" Counter "Leaders that this node abandoned.";
    "dwcp_acp_dag_depth_vertices" Gauge "DAG vertices held by this node (bullshark only).";
    "dwcp_acp_committee_size" Gauge "Number of voting members.";
    "dwcp_acp_byzantine_suspects" Gauge "Members proven to have equivocated (signed two conflicting messages).";
    "dwcp_acp_trust" Gauge "A member's share of the total trust, from 0 to 1; only if the committee is selected by trust.";
    "dwcp_acp_peers_reached" Gauge "Other members that this node is connected to.";
    "dwcp_ml_mode" Gauge "1 for the mode of each learned component's gate.";
    "dwcp_ml_model_info" Gauge "1 for each component's active model, with its ID; absent if the model is unusable.";
    "dwcp_ml_model_unusable" Gauge "Whether the component's mode needs a model and the active one is unusable, 0 or 1.";
    "dwcp_ml_model_deciding" Gauge "1 if the model decides, and 0 if the heuristic does.";
    "dwcp_ml_gain_ratio" Gauge "Fraction of the heuristic's loss that the model saved over the last 1000 scored decisions; absent before 100.";
    "dwcp_ml_decisions_total" Counter "Decisions of each learned component, by the rule that made them.";
    "dwcp_ml_fallbacks_total" Counter "Decisions that the model could not make, by reason.";
    "dwcp_pba_prediction_latency_seconds" Histogram "Time to update the forecasts of one link after a bin, including the LSTM.";
    "dwcp_pba_prediction_accuracy" Gauge "1 minus the mean relative error of the last 1,000 forecasts, with each error capped at 1; absent until 100 were scored.";
    "dwcp_pba_prediction_skill" Gauge "Fraction of the last value's error that those forecasts avoided, from -1 to 1; absent until 100 were scored.";
    "dwcp_pba_prediction_coverage" Gauge "Fraction of those forecasts whose interval contained the outcome; absent until 100 were scored.";
    "dwcp_pba_datacenter_predictions_total" Counter "Forecasts for paths in datacenter mode: one per link and measured bin.";
    "dwcp_pba_internet_predictions_total" Counter "Forecasts for all other links: one per link and measured bin.";
    "dwcp_pba_drifts_total" Counter "Lasting shifts of a link's capacity or RTT.";
    "dwcp_pba_etas_total" Counter "Successful transfers, by whether they ended inside the interval of one of their ETAs.";
    "dwcp_pba_forecast_bytes_per_second" Gauge "Forecast of a link's capacity over the prediction horizon: the median and the ends of its interval.";
    "dwcp_pba_measured_bytes_per_second" Gauge "Rate of a busy link on the wire, over about 20 seconds.";
    "dwcp_swarm_bytes_sent_total" Counter "Bytes of pieces and manifests sent for orders, as coded.";
    "dwcp_swarm_bytes_forwarded_total" Counter "Bytes that this node sent for orders as a receiver, and so spared the source.";
    "dwcp_swarm_bytes_received_total" Counter "Bytes of pieces and manifests received for orders, as coded.";
    "dwcp_swarm_pieces_rejected_total" Counter "Pieces and manifest segments from other members that failed verification.";
    "dwcp_swarm_lanes" Gauge "Open lanes of orders.";
    "dwcp_order_promises_at_risk" Gauge "Unfinished orders of the cluster whose promised deadline is at risk or has passed.";
    "dwcp_order_promises_total" Counter "Promised deadlines of the cluster's orders, by result: kept or broken. Every member counts all orders.";
    "dwcp_order_etas_total" Counter "Finished orders of the cluster, by whether the 95 % interval of their first ETA covered or missed their end.";
    "dwcp_schedule_overdue" Gauge "1 if a due run of the schedule has not succeeded in time.";
    "dwcp_schedule_failed" Gauge "1 if the schedule's last run has failed or was partial, or its settings cannot work.";
    "dwcp_schedule_paused" Gauge "1 while the schedule is paused.";
    "dwcp_schedule_running" Gauge "1 during a run of the schedule.";
    "dwcp_schedule_next_run_timestamp_seconds" Gauge "The schedule's next due time.";
    "dwcp_schedule_last_success_timestamp_seconds" Gauge "The end of the schedule's last successful run; 0 before the first.";
    "dwcp_schedule_last_success_duration_seconds" Gauge "The duration of that run, with its commands.";
    "dwcp_schedule_last_success_size_bytes" Gauge "The size of the files in the sources of that run.";
    "dwcp_schedule_last_success_wire_bytes" Gauge "The bytes that that run has put on the wire.";
    "dwcp_incoming_schedule_overdue" Gauge "1 if no complete run of a peer's schedule has arrived in time.";
    "dwcp_incoming_schedule_last_success_timestamp_seconds" Gauge "When the last complete run of a peer's schedule arrived; 0 before the first.";
    "dwcp_work_blocked" Gauge "Work that cannot advance, by kind and cause; absent at zero. Paused work, and work that waits for its turn, are not counted.";
    "dwcp_work_failed_total" Counter "Failures of work, by kind and cause; absent at zero.";
    "dwcp_release_sites" Gauge "Sites of the cluster by destination, and by their state relative to its release.";
    "dwcp_release_sites_behind" Gauge "Sites that lack the latest release of a destination for any reason, except that they wait for the pause of a wave.";
    "dwcp_orders" Gauge "Orders that this node knows, by state. Ended orders count for as long as they are in its archive.";
    "dwcp_orders_unrecorded_ends" Gauge "Parts of orders that have ended on this node but are not in the cluster's records, usually for lack of a quorum.";
    "dwcp_ass_sync_latency_seconds" Summary "Time from a gossip request to its complete response, over the last 512 exchanges.";
    "dwcp_ass_sync_duration_seconds" Histogram "Time from a gossip request to its complete response, as a histogram for aggregation across nodes.";
    "dwcp_ass_exchanges_total" Counter "Gossip requests, by whether the response arrived before the next request.";
    "dwcp_ass_compared_total" Counter "Full comparisons of a node's state with another member's copy after a checksum mismatch (anti-entropy).";
    "dwcp_ass_refused_total" Counter "Gossip messages rejected as invalid, over a limit, or ahead of this host's clock.";
    "dwcp_ass_staleness_seconds" Gauge "Time since the last update from a member.";
    "dwcp_ass_entries" Gauge "Keys and tombstones in the gossiped state.";
    "dwcp_ass_bytes" Gauge "Size of the keys and values in the gossiped state.";
    "dwcp_itp_allocation_seconds" Histogram "Time to divide the uplink among the running transfers.";
    "dwcp_itp_inference_seconds" Histogram "Time of one decision of the allocator's model.";
    "dwcp_itp_deadlines_total" Counter "Deadlines of ended transfers, by whether they were met.";
    "dwcp_itp_promises_total" Counter "Promised deadlines of ended transfers, by whether they were kept.";
    "dwcp_itp_deadlines_at_risk" Gauge "Unfinished transfers whose deadline is at risk or infeasible.";
    "dwcp_itp_capped_transfers" Gauge "Transfers that the scheduler holds back in favour of others.";
    "dwcp_itp_placements_total" Counter "Copies of data sets that this node asked for, by the result on the first member that it chose.";
    "dwcp_itp_placement_success_ratio" Gauge "Share of those copies that were verified there in time; absent until one has ended.";
    "dwcp_itp_datasets" Gauge "Data sets in the cluster.";
    "dwcp_itp_unavailable_datasets" Gauge "Data sets of which no reachable member has a copy.";
    "dwcp_itp_missing_copies" Gauge "Copies that the rules of all data sets ask for, but that no reachable member has.";
    "dwcp_itp_deleted_copies_total" Counter "Copies that this node has deleted from its pool.";
    "dwcp_itp_pool_size_bytes" Gauge "Size of this node's pool; 0 if it has none.";
    "dwcp_itp_pool_used_bytes" Gauge "Bytes of the copies in this node's pool, including those in transfer.";
    "dwcp_itp_optimization_ratio" Gauge "Relative gain in deadlines met over fair sharing, in hourly replays; absent until 100 deadlines were replayed.";
    "dwcp_itp_sla_compliance_ratio" Gauge "Share of promised deadlines that were met; absent until 100 were decided.";
    "dwcp_backup_last_success_timestamp_seconds" Gauge "Unix time of the last state backup; absent before the first.";
    "dwcp_backup_size_bytes" Gauge "Size of the last state backup.";
    "dwcp_http_requests_total" Counter "Requests to control by route, method and status.";
    "dwcp_http_request_duration_seconds" Histogram "Duration of requests to control by route.";
    "dwcp_latency_seconds" Histogram "Duration of requests to control, excluding those that wait on purpose, as for other hosts, a backup or the verdict on a deadline.";
    "dwcp_latency_p99_ms" Gauge "99th percentile of dwcp_latency_seconds over 5 minutes, as the upper bound of its bucket; NaN without requests.";
    "dwcp_http_rate_limited_total" Counter "Requests rejected by the rate limit.";
    "dwcp_tls_certificate_expiry_timestamp_seconds" Gauge "Unix time at which the HTTPS certificate (server) or the first client CA certificate (ca) expires; absent if there is none.";
    "dwcp_metrics_listener_up" Gauge "Whether the dedicated metrics listener is bound to its port, 0 or 1.";
    "dwcp_build_info" Gauge "Always 1; the labels identify the build and whether the configuration uses canonical or legacy keys.";
    "dwcp_memory_allocated_bytes" Gauge "Heap memory allocated by control.";
    "dwcp_memory_resident_bytes" Gauge "Resident memory of control.";
    "dwcp_memory_mapped_bytes" Gauge "Virtual memory size of control.";
    "dwcp_memory_limit_bytes" Gauge "Memory that the node may use: the lowest of resources.memory.limit, its cgroup's limit and the host's memory.";
    "dwcp_cpu_limit_cores" Gauge "Cores that the node may use: the lowest of resources.cpu.limit, its cgroup's quota and its CPUs.";
    "dwcp_metrics_age_seconds" Gauge "Time since control last sampled its health.";
    "process_start_time_seconds" Gauge "Unix time at which control started.";
    "process_cpu_seconds_total" Counter "User and system CPU time of control.";
    "process_resident_memory_bytes" Gauge "Resident memory of control.";
    "process_open_fds" Gauge "Open file descriptors of control.";
    "process_threads" Gauge "Threads of control.";
}

/// Families that may have no samples on an idle node.
#[cfg(test)]
pub(super) const MAY_BE_EMPTY: &[&str] = &[
    "dwcp_amst_active_streams",
    "dwcp_transport_active_streams",
    "dwcp_link_capacity_bytes_per_second",
    "dwcp_ml_gain_ratio",
    "dwcp_pba_prediction_accuracy",
    "dwcp_pba_prediction_skill",
    "dwcp_pba_prediction_coverage",
    "dwcp_pba_forecast_bytes_per_second",
    "dwcp_pba_measured_bytes_per_second",
    "dwcp_hde_selector_accuracy",
    "dwcp_hde_selector_host_slowdown",
    "dwcp_ass_sync_latency_seconds",
    "dwcp_ass_sync_duration_seconds",
    "dwcp_ass_exchanges_total",
    "dwcp_ass_compared_total",
    "dwcp_ass_refused_total",
    "dwcp_ass_staleness_seconds",
    "dwcp_ass_entries",
    "dwcp_ass_bytes",
    "dwcp_itp_placement_success_ratio",
    "dwcp_itp_optimization_ratio",
    "dwcp_itp_sla_compliance_ratio",
    "dwcp_acp_consensus_latency_seconds",
    "dwcp_acp_fault_recovery_seconds",
    "dwcp_acp_quorum_formation_seconds",
    "dwcp_acp_finalization_seconds",
    "dwcp_acp_round_seconds",
    "dwcp_acp_consensus_failures_total",
    "dwcp_acp_transactions_total",
    "dwcp_acp_messages_total",
    "dwcp_acp_deciding",
    "dwcp_acp_epoch",
    "dwcp_acp_epochs_total",
    "dwcp_acp_position",
    "dwcp_acp_leaders_given_up_total",
    "dwcp_acp_dag_depth_vertices",
    "dwcp_acp_committee_size",
    "dwcp_acp_byzantine_suspects",
    "dwcp_acp_trust",
    "dwcp_acp_peers_reached",
    "dwcp_order_promises_at_risk",
    "dwcp_schedule_overdue",
    "dwcp_schedule_failed",
    "dwcp_schedule_paused",
    "dwcp_schedule_running",
    "dwcp_schedule_next_run_timestamp_seconds",
    "dwcp_schedule_last_success_timestamp_seconds",
    "dwcp_schedule_last_success_duration_seconds",
    "dwcp_schedule_last_success_size_bytes",
    "dwcp_schedule_last_success_wire_bytes",
    "dwcp_incoming_schedule_overdue",
    "dwcp_incoming_schedule_last_success_timestamp_seconds",
    "dwcp_order_promises_total",
    "dwcp_order_etas_total",
    "dwcp_work_blocked",
    "dwcp_work_failed_total",
    "dwcp_release_sites",
    "dwcp_release_sites_behind",
    "dwcp_orders",
    "dwcp_orders_unrecorded_ends",
    "dwcp_backup_last_success_timestamp_seconds",
    "dwcp_backup_size_bytes",
    "dwcp_tls_certificate_expiry_timestamp_seconds",
    "dwcp_peer_circuit_breaker_state",
    "dwcp_peer_circuit_breaker_failures_total",
    "dwcp_dataplane_core_streams",
    "dwcp_dataplane_core_bytes_sent_total",
    "dwcp_dataplane_core_bytes_received_total",
    "dwcp_dataplane_core_busy_seconds_total",
    "dwcp_dataplane_core_cqe_total",
    "dwcp_dataplane_core_sqe_full_total",
    "dwcp_dataplane_io_backend",
    "dwcp_path_up",
    "dwcp_path_standby",
    "dwcp_path_lanes",
    "dwcp_path_failures_total",
    "dwcp_path_sent_bytes_total",
    "dwcp_path_received_bytes_total",
    "dwcp_path_rtt_seconds",
    "dwcp_path_capacity_bytes_per_second",
    "dwcp_rdma_up",
    "dwcp_ebpf_class_packets_total",
    "dwcp_ebpf_class_bytes_total",
    "dwcp_http_requests_total",
    "dwcp_incoming_transfers_active",
    "dwcp_incoming_transfers_total",
    "dwcp_incoming_bytes_total",
    "dwcp_incoming_deleted_entries_total",
    "dwcp_metrics_listener_up",
    "dwcp_tunnel_up",
    "dwcp_tunnel_connections",
    "dwcp_tunnel_connections_total",
    "dwcp_tunnel_refused_total",
    "dwcp_tunnel_bytes_sent_total",
    "dwcp_tunnel_bytes_received_total",
    "dwcp_tunnel_peer_lanes",
    "dwcp_tunnel_peer_lanes_lost_total",
    "dwcp_tunnel_peer_accepted_total",
    "dwcp_tunnel_peer_refused_total",
];

/// Checks that every metric used by the shipped alerts and dashboards is declared here.
#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    /// Extracts the words that look like our metric names.
    fn metrics(text: &str) -> Vec<&str> {
        let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let words = text.split(|c| !is_word(c));
        words.filter(|word| word.starts_with("dwcp_") || word.starts_with("process_")).collect()
    }

    fn is_declared(name: &str) -> bool {
        FAMILIES.iter().any(|family| {
            let parts: &[&str] = match family.kind {
                Kind::Histogram => &["", "_bucket", "_sum", "_count"],
                Kind::Summary => &["", "_sum", "_count"],
                Kind::Counter | Kind::Gauge | Kind::Untyped => &[""],
            };
            parts.iter().any(|part| name.strip_suffix(part) == Some(family.name))
        })
    }

    #[test]
    fn alerts_and_dashboards_use_only_declared_metrics() {
        let configs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs");
        let mut seen = 0;
        for directory in ["prometheus", "grafana"] {
            for entry in std::fs::read_dir(configs.join(directory)).unwrap() {
                let path = entry.unwrap().path();
                let text = std::fs::read_to_string(&path).unwrap();
                for name in metrics(&text).into_iter().filter(|name| *name != "dwcp_alerts") {
                    assert!(is_declared(name), "{}: there is no metric {name}", path.display());
                    seen += 1;
                }
            }
        }
        assert!(seen > 80, "{seen}");
        assert!(!is_declared("dwcp_amst_active_stream") && !is_declared("dwcp_enabled_bucket"));
    }

    #[test]
    fn dashboards_are_json_with_a_query_in_every_panel() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs/grafana");
        for entry in std::fs::read_dir(directory).unwrap() {
            let text = std::fs::read_to_string(entry.unwrap().path()).unwrap();
            let file: serde_json::Value = serde_json::from_str(&text).unwrap();
            let dashboard = file.get("dashboard").unwrap_or(&file);
            assert!(dashboard["uid"].is_string() && dashboard["title"].is_string());
            for panel in dashboard["panels"].as_array().unwrap() {
                let targets = panel["targets"].as_array().unwrap();
                assert!(
                    !targets.is_empty() && targets.iter().all(|target| target["expr"].is_string()),
                    "{panel}"
                );
            }
        }
    }
}
