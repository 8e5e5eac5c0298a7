//! The object model against upstream's fixtures and OpenAPI document, and its properties.

#![allow(clippy::unwrap_used, reason = "a test: clippy exempts only functions marked as such")]

mod fixtures;
mod properties;
mod swagger;
