//! Log setup: level, format and outputs.

mod repeats;

use std::{
    fmt::{self, Write as _},
    fs::File,
    io::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use anyhow::{Context as _, Result};
use serde_json::{Map, Value};
use tracing::{
    Event, Level, Subscriber,
    field::{Field, Visit},
};
use tracing_subscriber::{
    EnvFilter,
    fmt::{
        FmtContext, FormatEvent, FormatFields, FormattedFields, MakeWriter,
        format::{JsonFields, Writer},
    },
    registry::LookupSpan,
};
use xebec_machine::text::escape_controls;
use xebec_store::{LogFlags, LogFormat, LogLevel};

use repeats::Limited;

/// Environment variable with a `tracing` filter for all components.
const FILTER_VARIABLE: &str = "XEBEC_LOG";

static IS_JSON: AtomicBool = AtomicBool::new(false);

/// Whether [`install`] was asked for JSON; a master's children then write it too.
pub fn is_json() -> bool {
    IS_JSON.load(Ordering::Relaxed)
}

/// Installs the process's logger: text or JSON on stderr at `level`, or as a store member's flags say.
pub fn install(store: Option<&LogFlags>, level: LogLevel, is_json: bool) -> Result<()> {
    IS_JSON.store(is_json, Ordering::Relaxed);
    let level = store.map_or(level, |flags| flags.log_level);
    let filter = EnvFilter::try_from_env(FILTER_VARIABLE).unwrap_or_else(|_| EnvFilter::new(directives(level)));
    let outputs = match store {
        Some(flags) => Outputs::open(&flags.log_outputs)?,
        None => Outputs(Arc::new([Output::Stderr])),
    };

    let log = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).with_writer(outputs);
    match store.map(|flags| flags.log_format).or(is_json.then_some(LogFormat::Json)) {
        Some(LogFormat::Json) => log.fmt_fields(JsonFields::new()).event_format(Limited::new(ZapLines)).init(),
        Some(LogFormat::Console) | None => log.map_event_format(Limited::new).init(),
    }
    Ok(())
}

/// Filter directives for a level. Libraries are kept quieter: they log every retry of a failure that we log once.
fn directives(level: LogLevel) -> &'static str {
    match level {
        LogLevel::Debug => "info,xebec=debug,openraft=warn,kube_runtime=warn",
        LogLevel::Info => "info,openraft=error,kube_runtime=error,fuser=off",
        LogLevel::Warn => "warn,openraft=error,kube_runtime=error,fuser=off",
        LogLevel::Error => "error",
    }
}

/// etcd's JSON log format (zap with `client/pkg/logutil/zap.go`), for tools that parse etcd's log.
struct ZapLines;

impl<S, N> FormatEvent<S, N> for ZapLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let metadata = event.metadata();
        let mut fields = Fields::default();
        for span in context.event_scope().into_iter().flat_map(|scope| scope.from_root()) {
            if let Some(formatted) = span.extensions().get::<FormattedFields<N>>()
                && let Ok(Value::Object(of_span)) = serde_json::from_str(formatted)
            {
                fields.others.extend(of_span);
            }
        }
        event.record(&mut fields);

        let level = match *metadata.level() {
            Level::ERROR => "error",
            Level::WARN => "warn",
            Level::INFO => "info",
            Level::DEBUG | Level::TRACE => "debug",
        };
        let now = jiff::Zoned::now();
        let zone = if now.offset().is_zero() { "Z".to_owned() } else { now.strftime("%z").to_string() };
        let caller =
            format!("{}:{}", metadata.module_path().unwrap_or(metadata.target()), metadata.line().unwrap_or_default());

        write!(out, "{{\"level\":\"{level}\",\"ts\":\"{}{zone}\"", now.strftime("%Y-%m-%dT%H:%M:%S%.6f"))?;
        write!(out, ",\"caller\":{},\"msg\":{}", Value::from(caller), Value::from(fields.message))?;
        for (name, value) in fields.others {
            write!(out, ",{}:{value}", Value::from(name))?;
        }
        writeln!(out, "}}")
    }
}

#[derive(Default)]
struct Fields {
    message: String,
    others: Map<String, Value>,
}

impl Fields {
    fn add(&mut self, field: &Field, value: Value) {
        self.others.insert(field.name().trim_start_matches("r#").to_owned(), value);
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let mut text = String::new();
        // Writing to a String fails only if the value's `Debug` does.
        if write!(text, "{value:?}").is_err() {
            text.push_str("...");
        }
        match field.name() {
            "message" => self.message = text,
            _ => self.add(field, text.into()),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value.into());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, value.into());
    }
}

enum Output {
    Stderr,
    Stdout,
    File(File),
}

/// Log outputs; each line goes to all of them.
#[derive(Clone)]
struct Outputs(Arc<[Output]>);

impl Outputs {
    fn open(names: &[String]) -> Result<Self> {
        let outputs = names.iter().filter(|name| !name.is_empty()).map(|name| match name.as_str() {
            // systemd sends a unit's stderr to the journal.
            "default" | "stderr" | "systemd/journal" => Ok(Output::Stderr),
            "stdout" => Ok(Output::Stdout),
            path => {
                let file = File::options().create(true).append(true).open(path);
                Ok(Output::File(file.with_context(|| format!("--log-outputs: cannot write {path}"))?))
            }
        });
        Ok(Self(outputs.collect::<Result<Vec<_>>>()?.into()))
    }
}

impl<'a> MakeWriter<'a> for Outputs {
    type Writer = Self;

    fn make_writer(&'a self) -> Self::Writer {
        self.clone()
    }
}

impl Write for Outputs {
    /// Gets one whole event. Its fields may hold names that a tenant chose.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        if event.is_empty() {
            return Ok(0);
        }

        let text = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
        let line = format!("{}\n", escape_controls(&text));
        let line = line.as_bytes();
        for output in &*self.0 {
            match output {
                Output::Stderr => io::stderr().write_all(line)?,
                Output::Stdout => io::stdout().write_all(line)?,
                Output::File(file) => (&*file).write_all(line)?,
            }
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_forges_no_line_and_drives_no_terminal() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let outputs = Outputs::open(&[path.display().to_string()]).unwrap();
        let log = tracing_subscriber::fmt().with_ansi(false).with_writer(outputs).finish();

        tracing::subscriber::with_default(log, || tracing::warn!(key = %"a\nERROR forged\u{1b}[2J\u{9b}", "failed"));

        let text = std::fs::read_to_string(path).unwrap();
        assert!(text.ends_with("failed key=a\\nERROR forged\\u001b[2J\\u009b\n"), "{text:?}");
    }

    #[test]
    fn lines_are_etcds() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let outputs = Outputs::open(&[path.display().to_string()]).unwrap();
        let log = tracing_subscriber::fmt().with_ansi(false).with_writer(outputs);
        let log = log.fmt_fields(JsonFields::new()).event_format(ZapLines).finish();
        tracing::subscriber::with_default(log, || {
            let _span = tracing::info_span!("reconcile", key = "a/b").entered();
            tracing::warn!(member = 7, reason = %"a \"quoted\" one", "no {}", "leader");
        });
        let text = std::fs::read_to_string(path).unwrap();
        let line: Value = serde_json::from_str(&text).unwrap();
        assert!(text.starts_with("{\"level\":\"warn\",\"ts\":\"") && text.ends_with("}\n"), "{text}");
        assert_eq!((&line["msg"], &line["member"]), (&"no leader".into(), &7.into()));
        assert_eq!(line["key"], "a/b");
        assert_eq!(line["reason"], "a \"quoted\" one");
        assert!(line["caller"].as_str().unwrap().starts_with("xebec_cli::log::tests:"), "{text}");
        let time: jiff::Timestamp = line["ts"].as_str().unwrap().parse().unwrap();
        assert!(jiff::Timestamp::now().duration_since(time).as_secs() < 60);
    }
}
