//! Configuration files and their validation.

pub use kv_config::{
    AntiEntropyConfig, ClusterConfig, Complaint, Config, ConfigError, CoordinationConfig, CoordinationKind, EngineKind,
    HintsConfig, HttpConfig, KeyHint, ListenError, Loader, NodeConfig, NodeEntry, NodeLimits, Overrides, Place, Port,
    Problem, ReapConfig, RespConfig, Settings, StartMode, StorageConfig, SyncPolicy, Timing, TransferConfig,
    parse_duration, read_text, resolve,
};
