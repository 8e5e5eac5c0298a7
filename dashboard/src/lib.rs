//! The dashboard: an ordinary API client that renders the cluster as HTML (`docs/dashboard.md`).
//!
//! | module | job |
//! |---|---|
//! | `server` | HTTP: the origin checks, sessions, and the streams of pages, logs and terminals |
//! | `client` | one user's API requests, and the watches that keep that user's data current |
//! | `model` | what is decided without input or output: health, the election timeline, patches, YAML |
//! | `pages` | HTML for each URL |
//! | `actions` | the writes |
//!
//! A page is a function of its URL and the user's data. It is rendered for the request, and again into an event stream
//! whenever that data changes; the browser patches its document to match.

#![forbid(unsafe_code)]

mod actions;
mod client;
mod error;
mod flags;
mod model;
mod pages;
mod server;

pub use error::Error;
pub use flags::Flags;
pub use server::run;
