//! API Priority and Fairness (KEP-1040): a FlowSchema assigns each request to a priority level and a flow, and each
//! level has its own share of the server's seats. A client that floods one level leaves the others untouched, and the
//! other flows of its own level get the next free seat.

mod defaults;
mod dispatcher;
mod rule;
mod schema;

pub use defaults::default_configuration;
pub use dispatcher::{Admitted, Dispatcher, Seat};
pub use schema::{Classification, Configuration, dangling_condition};
