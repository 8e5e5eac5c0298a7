//! Users, roles and tokens against real members: what etcd's clients see.

mod certificates;
mod enforcement;
mod identity;
mod members;
mod tokens;
