//! What releases up to 0.4.0 exported as `xebec-store`. The code is in `store/server/`.

#![forbid(unsafe_code)]
#![allow(deprecated, reason = "names the released items")]

mod wrappers;

pub use crate::wrappers::{Elsewhere, UpkeepFlags, start_anew};
pub use live::{
    BackgroundTaskFlags, ConnectionFlags, DiscoveryFlags, Error, EtcdCompatFlags, FeatureGates, Flags, HttpFlags,
    LogFlags, LogFormat, LogLevel, MAX_REQUEST_BYTES_DEFAULT, MAX_TXN_OPS_DEFAULT, MembershipFlags, OperateError,
    RESPONSE_BYTES_IN_FLIGHT_DEFAULT, StoreCommand, TlsFlags, client_services, command, command_line, is_stuck, reexec,
    run,
};

pub mod fuzzing {
    pub use live::fuzzing::{
        Checked, KV_MESSAGES, SignedTokens, check_kv, front, gateway_paths, lone_member, mend_authorities, read_config,
        read_discovery, read_flags, read_token_options, restore, stop,
    };
}
