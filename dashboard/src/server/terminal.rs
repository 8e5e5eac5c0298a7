//! A terminal: keys from the browser's WebSocket go to an `exec`, and its output comes back as screens.

use std::{num::NonZero, sync::LazyLock};

use futures::{SinkExt as _, StreamExt as _};
use http::{Request, header};
use hyper::{body::Incoming, upgrade::Upgraded};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Duration, MissedTickBehavior, interval};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Message,
        handshake::derive_accept_key,
        protocol::{Role, WebSocketConfig},
    },
};
use vt100::Parser;
use xebec_client::connection_shares::ConnectionShares;

use super::{
    response::{self, Response},
    sessions::Session,
};
use crate::{
    client::Api,
    model::{
        discovery::pod_path,
        escape_limits::EscapeLimits,
        screen::Frame,
        url::{ObjectRef, Parameters, with_query},
    },
};

type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// Open terminals of all users: an upgraded connection no longer counts among the listener's.
static TERMINALS: LazyLock<ConnectionShares> = LazyLock::new(|| ConnectionShares::new(TERMINALS_MAX));
const TERMINALS_MAX: usize = 128;
/// Largest message from the browser, such as a paste, in bytes.
const INPUT_BYTES_MAX: usize = 1024 * 1024;
const ROWS_MAX: u16 = 200;
const COLUMNS_MAX: u16 = 500;
const SCROLLBACK_ROWS: usize = 2000;
/// Shortest time between two screens.
const FRAME_INTERVAL: Duration = Duration::from_millis(25);
const SHELL: &str = "export TERM=xterm-256color; command -v bash >/dev/null && exec bash; exec sh";
// The channels of `v5.channel.k8s.io`.
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STATUS: u8 = 3;
const RESIZE: u8 = 4;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Input {
    Keys(String),
    /// Rows and columns.
    Size(u16, u16),
    /// Rows back; negative for forward.
    Scroll(isize),
}

pub fn upgrade(session: Session, pod: &ObjectRef, query: &Parameters, request: Request<Incoming>) -> Response {
    let is_upgrade =
        request.headers().get(header::UPGRADE).is_some_and(|to| to.as_bytes().eq_ignore_ascii_case(b"websocket"));
    let key = match request.headers().get(header::SEC_WEBSOCKET_KEY) {
        Some(key) if is_upgrade => key,
        _ => return response::text(400, "a terminal needs a WebSocket"),
    };
    let slot = TERMINALS.admit_named(&session.tenant);
    let accept = derive_accept_key(key.as_bytes());

    let command = match query.get("command") {
        "" => vec!["sh", "-c", SHELL],
        given => given.split_whitespace().collect(),
    };
    let options = [("container", query.get("container")), ("stdin", "true"), ("stdout", "true"), ("tty", "true")];
    let url =
        with_query(&pod_path(pod, "exec"), options.into_iter().chain(command.iter().map(|word| ("command", *word))));

    tokio::spawn(async move {
        if let Ok(upgraded) = hyper::upgrade::on(request).await {
            let config = WebSocketConfig::default().max_message_size(Some(INPUT_BYTES_MAX));
            let browser = Socket::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config)).await;
            session.ended.run_until_cancelled(slot.serve(serve(&session.user.api, &url, browser))).await;
        }
    });

    let headers =
        [(header::UPGRADE, "websocket"), (header::CONNECTION, "Upgrade"), (header::SEC_WEBSOCKET_ACCEPT, &accept)];
    let mut switching = response::full(101, "text/plain", "");
    for (name, value) in headers {
        switching = response::with_header(switching, name, value);
    }
    switching
}

async fn serve(api: &Api, url: &str, mut browser: Socket) {
    let end = match api.connect(url).await {
        Ok(exec) => relay(&mut browser, exec.into_stream()).await.unwrap_or_else(|error| error.to_string()),
        Err(error) => error.to_string(),
    };
    if let Err(error) = browser.send(Message::text(json!({"end": end}).to_string())).await {
        tracing::debug!(%error, "the terminal's browser has gone");
    }
}

/// Returns how the command ended.
async fn relay(browser: &mut Socket, mut exec: Socket) -> Result<String, Box<dyn std::error::Error + Send + Sync>> {
    let mut terminal = Parser::new(Parser::<()>::DEFAULT_ROWS, Parser::<()>::DEFAULT_COLS, SCROLLBACK_ROWS);
    let mut limits = EscapeLimits::default();
    let mut is_changed = true;
    let mut frames = interval(FRAME_INTERVAL);
    frames.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let frame = |terminal: &Parser| Message::text(json!({"frame": Frame::new(terminal.screen())}).to_string());

    let end = loop {
        tokio::select! {
            _ = frames.tick(), if is_changed => {
                browser.send(frame(&terminal)).await?;
                is_changed = false;
            }
            input = browser.next() => match input.transpose()? {
                Some(Message::Text(text)) => {
                    if let Some(message) = apply(serde_json::from_str(&text)?, terminal.screen_mut()) {
                        exec.send(message).await?;
                    }
                    is_changed = true;
                }
                Some(Message::Close(_)) | None => return Ok(String::new()),
                Some(_) => {}
            },
            output = exec.next() => match output.transpose()?.as_ref().map(channel) {
                Some(Some((STDOUT, bytes))) => {
                    // Off the runtime, which serves all users: the container decides how long this takes.
                    let (rows, columns) = terminal.screen().size();
                    let output = limits.apply(bytes, (rows.get(), columns.get()));
                    terminal = tokio::task::spawn_blocking(move || {
                        terminal.process(&output);
                        terminal
                    })
                    .await?;
                    is_changed = true;
                }
                Some(Some((STATUS, status))) if !status.is_empty() => {
                    let status: Value = serde_json::from_slice(status)?;
                    break exit_message(&status);
                }
                Some(_) => {}
                None => break "The connection to the container was closed.".to_owned(),
            },
        }
    };

    browser.send(frame(&terminal)).await?;
    Ok(end)
}

/// How the command ended, from the Status that closes an exec stream.
fn exit_message(status: &Value) -> String {
    match status["details"]["causes"][0]["message"].as_str() {
        Some(code) if status["reason"] == "NonZeroExitCode" => format!("The command ended with exit code {code}."),
        _ => status["message"].as_str().unwrap_or("The command has ended.").to_owned(),
    }
}

fn channel(message: &Message) -> Option<(u8, &[u8])> {
    let Message::Binary(bytes) = message else { return None };
    bytes.split_first().map(|(channel, rest)| (*channel, rest))
}

/// Changes the screen, and returns the message for the container.
fn apply(input: Input, screen: &mut vt100::Screen) -> Option<Message> {
    let message = |channel: u8, text: &str| Some(Message::binary([&[channel], text.as_bytes()].concat()));
    match input {
        Input::Keys(keys) => {
            screen.set_scrollback(0);
            message(STDIN, &keys)
        }
        Input::Size(rows, columns) => {
            let rows = rows.clamp(2, ROWS_MAX);
            let columns = columns.clamp(2, COLUMNS_MAX);
            screen.set_size(NonZero::new(rows)?, NonZero::new(columns)?);
            message(RESIZE, &json!({"Height": rows, "Width": columns}).to_string())
        }
        Input::Scroll(rows) => {
            screen.set_scrollback(screen.scrollback().saturating_add_signed(rows));
            None
        }
    }
}
