use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::byte_string;

/// The name of the superuser and of the superuser role.
pub const ROOT: &str = "root";

/// A bcrypt hash, or a value that matches no password. Never printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordHash(#[serde(with = "byte_string")] pub Bytes);

impl fmt::Debug for PasswordHash {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("PasswordHash(..)")
    }
}

/// A user (etcd `authpb.User`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The name, not empty.
    pub name: String,
    /// The password hash. A user without one can authenticate only by certificate (etcd `UserAddOptions.no_password`).
    pub password: Option<PasswordHash>,
    /// The role names. They may include root even if that role does not exist.
    pub roles: BTreeSet<String>,
}

impl User {
    /// Whether the user has the root role.
    pub fn is_admin(&self) -> bool {
        self.roles.contains(ROOT)
    }
}
