//! The HTTP server. A request passes the origin checks, then the session, then reaches a page, a stream or an action.

mod assets;
mod listener;
mod live;
mod logs;
mod origin;
mod response;
mod router;
mod sessions;
mod sign_in;
mod terminal;

pub use listener::run;
