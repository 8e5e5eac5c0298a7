use serde::{Deserialize, Serialize};

use crate::{Command, nesting};

/// A request's user and the auth revision at which it was authenticated (etcd `auth.AuthInfo`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// The user's name.
    pub user: String,
    /// The auth revision; 0 for an anonymous caller.
    pub auth_revision: u64,
}

impl Caller {
    /// An unauthenticated caller.
    pub fn anonymous() -> Caller {
        Caller::default()
    }

    /// Whether the caller is unauthenticated.
    pub fn is_anonymous(&self) -> bool {
        self.auth_revision == 0
    }
}

/// A command with its caller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authorized {
    /// The caller.
    pub caller: Caller,
    /// The command. Never another [`Command::Authorized`].
    #[serde(with = "nesting")]
    pub command: Box<Command>,
}

impl Command {
    /// This command on behalf of `caller`.
    ///
    /// Anonymous key changes are not wrapped. Unwrapped ones are authorized as anonymous anyway, so there is no
    /// overhead while authentication is disabled.
    pub fn by(self, caller: Caller) -> Command {
        let is_plain_anonymous = matches!(self, Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_));
        if (caller.is_anonymous() && is_plain_anonymous) || matches!(self, Command::Authorized(_)) {
            return self;
        }
        Command::Authorized(Authorized { caller, command: Box::new(self) })
    }
}
