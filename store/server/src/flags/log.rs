//! Logging flags. The binary sets up logging from them; this library does not.

use clap::{Args, ValueEnum};

/// Log level, format and destinations.
#[derive(Debug, Clone, Args)]
pub struct LogFlags {
    /// Minimum log level. The variable `XEBEC_LOG` sets levels per module.
    #[arg(long, default_value = "info", ignore_case = true)]
    pub log_level: LogLevel,
    /// Log format: `json` with etcd's fields (level, ts, caller, msg), or human-readable `console`.
    #[arg(long, default_value = "json")]
    pub log_format: LogFormat,
    /// Log destinations, comma-separated: `stderr` (same as `default`), `stdout`, or files to append to.
    #[arg(long, value_delimiter = ',', default_value = "default")]
    pub log_outputs: Vec<String>,
    /// Logger of etcd 3.4; both values give the same output.
    #[arg(long, hide = true, default_value = "zap", value_parser = ["zap", "capnslog"])]
    pub logger: String,
}

/// etcd's log levels. Those above `error` map to `error`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogLevel {
    /// Debug messages of Xebec's own code.
    Debug,
    /// Normal operation.
    Info,
    /// Conditions that may need attention.
    #[value(alias = "warning")]
    Warn,
    /// Failures that need attention.
    #[value(alias = "dpanic", alias = "panic", alias = "fatal")]
    Error,
}

/// The log line format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// One JSON object per line.
    Json,
    /// Human-readable text.
    Console,
}
