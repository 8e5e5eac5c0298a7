//! The style sheets, scripts and icon, compiled into the binary.

use super::response::{self, Response};

const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! assets {
    ($($name:literal: $content_type:expr,)*) => {
        &[$(($name, $content_type, include_str!(concat!("../../assets/", $name))),)*]
    };
}

const ASSETS: &[(&str, &str, &str)] = assets! {
    "changes.css": CSS,
    "components.css": CSS,
    "layout.css": CSS,
    "icon.svg": "image/svg+xml",
    "actions.js": JAVASCRIPT,
    "dom.js": JAVASCRIPT,
    "editor.js": JAVASCRIPT,
    "live.js": JAVASCRIPT,
    "logs.js": JAVASCRIPT,
    "main.js": JAVASCRIPT,
    "terminal.js": JAVASCRIPT,
    "theme.js": JAVASCRIPT,
};

pub fn serve(wanted: &str) -> Response {
    match ASSETS.iter().find(|(name, ..)| *name == wanted) {
        Some((_, content_type, content)) => response::full(200, content_type, *content),
        None => response::text(404, "no such asset"),
    }
}
