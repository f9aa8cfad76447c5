//! Loads a node's configuration from YAML and reports every error with its file, line and column.
//!
//! Used by control, the dataplane's command line and `dwcp config`. It reads files and the environment that it is
//! given. It sends nothing, resolves no names and writes nothing.
mod access;
mod address;
mod aliases;
mod choice;
mod deadline;
mod defaults;
mod diagnostic;
mod discover;
mod encoding;
mod fleet;
mod ignored_keys;
mod key_names;
mod keys;
mod learning;
mod list;
mod loaded;
mod loader;
mod member_selector;
mod migrate;
mod model;
mod overrides;
mod pasted;
mod postgres;
mod presets;
mod reference;
mod resources;
mod rollout;
mod schedule;
mod scheduled_job;
mod secrets;
mod suggest;
mod timetable;
mod tracing;
mod traffic_match;
mod tunnels;
mod units;
mod uplinks;
mod validate;
mod value;
mod variables;
mod yaml;

pub use access::{
    CipherSuite, CipherSuites, LoopbackRole, Mechanism, Mechanisms, SubjectField, SubjectRole, SubjectRule,
    Subjects, TlsVersion, subject_role,
};
pub use address::{ADDRESSES_MAX, CLUSTER_PORT, PEER_PORT, is_host_and_port, with_default_port};
pub use aliases::canonical;
pub use choice::choose;
pub use deadline::LocalClock;
pub use diagnostic::{Diagnostic, Diagnostics};
pub use discover::{
    FILE_BYTES_MAX, Layer, is_default_location, is_unreadable, load, load_for_node, load_with, locate, parse,
    parse_known, parse_with_warnings, possible_files, read_overrides,
};
pub use fleet::{Fleet, OwnerKey};
pub use ignored_keys::instead;
pub use key_names::{entry_of, is_shareable_key, similar_keys};
pub use keys::{Applies, EXPORT_KEYS, KEYS, Key, PEER_KEYS, Privacy, SCHEDULE_KEYS};
pub use learning::{Confidence, Ml, MlMode, Prediction, PredictionModel, SelectorService};
pub use list::{Addresses, List};
pub use loaded::{Loaded, Origin};
pub use member_selector::{MemberSelector, is_selector_word};
pub use migrate::{LAST_GOOD_NAME, Migrated, migrate, text};
pub use model::{
    Access, Algorithm, Api, Backend, CircuitBreaker, Class, Classes, Compression, Config, ConflictResolution,
    Congestion, Consensus, ConsensusAlgorithm, Cores, Dataplane, DeltaAlgorithm, Ebpf, Environment, Export,
    ExportPeers, Fairness, Guard, GuardMode, Hugepages, Identity, LaneCongestion, Level, LogLevel, Mode,
    Monitoring, Peer, Recovery, Security, State, StateBackend, Sync, Transport, Uplink, Workers,
};
pub use overrides::{Changes, OVERRIDES_NAME, Overrides, entry_keys};
pub use postgres::{ClientCertificate, PostgresTls, PostgresUrl, RootCertificates, SslMode};
pub use presets::{PRESETS, Preset};
pub use reference::{Explained, changed, effective, explain, reference, text_of};
pub use resources::Resources;
pub use rollout::{Rollout, Webhook, parse_step};
pub use schedule::{Schedule, WeekTime, schedule_entries, week_time};
pub use scheduled_job::{Places, ScheduledJob, Words};
pub use secrets::{MASK, Secret, mask_passwords, mask_secret_settings};
pub use suggest::nearest;
pub use timetable::{Timetable, WeeklyTimes, Zone};
pub use tracing::{Fraction, HttpUrl, Tracing};
pub use traffic_match::{Protocol, Selector, Selectors};
pub use tunnels::{Tunnel, TunnelAllow, Tunnels};
pub use units::{ByteSize, Rate, is_bare_rate, parse_duration, parse_rate, parse_size, show_duration};
pub use uplinks::UPLINKS_MAX;
pub use validate::check_name;
pub use yaml::Position;
