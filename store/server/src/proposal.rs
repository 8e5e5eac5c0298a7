//! A command with the size of its request, for enforcing `--max-request-bytes`.

use prost::length_delimiter_len;
use tonic::Status;
use xebec_store_core::{Command, auth::Caller};
use xebec_store_raft::command_bytes;

use crate::status;

/// What etcd counts around a request that it replicates: the request's field number (1), and a header (3) with the
/// request's number (1 + 9, sometimes 10).
const REPLICATED_ENVELOPE_BYTES: usize = 14;

/// A command and the size of the request it came from.
#[derive(Clone)]
pub(crate) struct Proposal {
    command: Command,
    request_bytes: usize,
}

impl Proposal {
    /// A proposal from a request of `request_bytes`.
    pub fn of(command: Command, request_bytes: usize) -> Self {
        Self { command, request_bytes }
    }

    /// Attaches the caller.
    pub fn by(self, caller: Caller) -> Self {
        Self { command: self.command.by(caller), ..self }
    }

    /// The command, unless its request is larger than `bytes_max`. etcd checks this for whatever it replicates, and last
    /// (`server/etcdserver/v3_server.go`, `processInternalRaftRequestOnce`).
    pub fn within(self, bytes_max: usize) -> Result<Command, Status> {
        let replicated = self.request_bytes + length_delimiter_len(self.request_bytes) + REPLICATED_ENVELOPE_BYTES;
        if replicated > bytes_max { Err(status::request_too_large()) } else { Ok(self.command) }
    }
}

/// Uses the command's own size, which is within a few bytes of its request's.
impl From<Command> for Proposal {
    fn from(command: Command) -> Self {
        Self { request_bytes: command_bytes(&command), command }
    }
}

#[cfg(test)]
mod tests {
    use xebec_store_core::auth::AuthCommand;

    use super::*;

    #[test]
    fn requests_are_measured_as_etcd_does_and_commands_by_their_names() {
        let compact = || Command::Compact { revision: xebec_store_core::Revision(1) };
        assert!(Proposal::of(compact(), 984).within(1_000).is_ok());
        assert!(Proposal::of(compact(), 985).within(1_000).is_err());
        let role = |bytes| Proposal::from(Command::Auth(AuthCommand::RoleAdd { name: "x".repeat(bytes) }));
        assert!(role(800).within(1_000).is_ok());
        let refused = role(1_000).within(1_000).unwrap_err();
        assert_eq!(refused.message(), "etcdserver: request is too large");
    }
}
