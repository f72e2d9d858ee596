//! Reads the variables `OTEL_*`, and starts the exporter of traces if they ask for it. The exporter itself needs the
//! feature `otel`.

#[cfg(feature = "otel")]
mod exporter;

use actix_web::http::header::{HeaderName, HeaderValue};
use ringwork_http::percent;
use ringwork_platform::metrics::Metrics;
use ringwork_platform::spans::Sampling;
use ringwork_platform::telemetry::Counter;
use std::time::Duration;

/// The queue is allocated at the start, so its size needs a bound.
const BATCH_OPTION_MAX: u64 = 1_000_000;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

// A process has one exporter, so its counters are global.
static ENDED: Counter = Counter::new();
static EXPORTED: Counter = Counter::new();

pub(crate) fn add_metrics(metrics: &mut Metrics) {
    metrics.counter("spans", "Spans of traces that have ended on this node.").set(ENDED.value());
    let help = "Spans that the receiver has accepted. The others are queued, or were dropped.";
    metrics.counter("spans_exported", help).set(EXPORTED.value());
}

/// An empty variable counts as none, as the specification of OpenTelemetry says.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// The value of an option of the exporter. The variable for traces takes precedence over that for all signals.
fn option(variable: impl Fn(&str) -> Option<String>, name: &str) -> Option<String> {
    variable(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
        .or_else(|| variable(&format!("OTEL_EXPORTER_OTLP_{name}")))
}

/// What the variables ask for.
#[derive(PartialEq, Debug)]
struct Wanted {
    sampling: Sampling,
    /// The URL to which spans are posted, unless it is the default.
    endpoint: Option<String>,
    /// `None` for no limit.
    timeout: Option<Duration>,
    headers: Vec<(String, String)>,
}

/// Returns `None` if no traces are wanted. As the specification says, a value that cannot be parsed only adds a
/// warning, and its default applies. A valid one that the exporter cannot obey is an error.
fn wanted(
    variable: impl Fn(&str) -> Option<String>,
    warnings: &mut Vec<String>,
) -> Result<Option<Wanted>, String> {
    let word = |name: &str| variable(name).map(|value| value.to_ascii_lowercase());
    match word("OTEL_SDK_DISABLED").as_deref() {
        Some("true") => return Ok(None),
        None | Some("false") => {}
        Some(other) => {
            warnings.push(format!("OTEL_SDK_DISABLED is {other:?}, and is ignored; write true or false"))
        }
    }

    let exporters = word("OTEL_TRACES_EXPORTER").unwrap_or_default();
    let exporters = Vec::from_iter(exporters.split(',').map(str::trim).filter(|name| !name.is_empty()));
    for other in exporters.iter().filter(|name| !["otlp", "none"].contains(name)) {
        warnings.push(format!("OTEL_TRACES_EXPORTER names {other:?}, which is ignored; use otlp or none"));
    }
    if exporters.contains(&"none") || !exporters.contains(&"otlp") && option(&variable, "ENDPOINT").is_none()
    {
        return Ok(None);
    }

    let protocol = option(&variable, "PROTOCOL").map(|protocol| protocol.to_ascii_lowercase());
    let advice = "use http/protobuf, which receivers usually take at port 4318";
    match protocol.as_deref() {
        None | Some("http/protobuf") => {}
        Some(known @ ("grpc" | "http/json")) => {
            return Err(format!("OTEL_EXPORTER_OTLP_PROTOCOL is {known:?}; {advice}"));
        }
        Some(other) => {
            warnings.push(format!("OTEL_EXPORTER_OTLP_PROTOCOL is {other:?}, and is ignored; {advice}"))
        }
    }
    let is_url = |url: &String| ["http://", "https://"].iter().any(|scheme| url.starts_with(scheme));
    if option(&variable, "ENDPOINT").is_some_and(|url| !is_url(&url)) {
        return Err(
            "OTEL_EXPORTER_OTLP_ENDPOINT is no URL; write one such as http://collector:4318".to_owned()
        );
    }
    if option(&variable, "CLIENT_KEY").or_else(|| option(&variable, "CLIENT_CERTIFICATE")).is_some() {
        return Err(
            "the exporter has no client certificates; log in with OTEL_EXPORTER_OTLP_HEADERS".to_owned()
        );
    }
    check_values(&variable, warnings)?;
    if word("OTEL_PROPAGATORS").is_some_and(|all| !all.split(',').any(|name| name.trim() == "tracecontext")) {
        return Err("OTEL_PROPAGATORS lacks tracecontext, which is the only one that a node has".to_owned());
    }

    let sampling = sampling(
        word("OTEL_TRACES_SAMPLER").as_deref(),
        word("OTEL_TRACES_SAMPLER_ARG").as_deref(),
        warnings,
    );
    let of_all_signals =
        || Some(format!("{}/v1/traces", variable("OTEL_EXPORTER_OTLP_ENDPOINT")?.trim_end_matches('/')));
    let endpoint = variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT").or_else(of_all_signals);
    let headers = option(&variable, "HEADERS").and_then(|list| pairs(&list)).unwrap_or_default();
    Ok(Some(Wanted { sampling, endpoint, timeout: timeout(option(&variable, "TIMEOUT"), warnings), headers }))
}

fn timeout(given: Option<String>, warnings: &mut Vec<String>) -> Option<Duration> {
    match given.map(|text| text.parse::<u32>().map_err(|_| text)) {
        None => Some(DEFAULT_TIMEOUT),
        Some(Ok(ms)) => (ms > 0).then(|| Duration::from_millis(ms.into())),
        Some(Err(text)) => {
            let advice = "write milliseconds, such as 10000";
            warnings.push(format!("OTEL_EXPORTER_OTLP_TIMEOUT is {text:?}, and is ignored; {advice}"));
            Some(DEFAULT_TIMEOUT)
        }
    }
}

/// Reads a list such as `team=shop,owner=Ann%20Lee`. Returns `None` if it is no such list.
fn pairs(list: &str) -> Option<Vec<(String, String)>> {
    let parse = |pair: &str| {
        let (name, value) = pair.split_once('=').filter(|(name, _)| !name.trim().is_empty())?;
        let value = String::from_utf8(percent::decode(value.trim(), false)).ok()?;
        Some((name.trim().to_owned(), value))
    };
    list.split(',').filter(|pair| !pair.trim().is_empty()).map(parse).collect()
}

/// The library would skip each of these mistakes. Headers and addresses can have secrets, so no error quotes them.
fn check_values(variable: impl Fn(&str) -> Option<String>, warnings: &mut Vec<String>) -> Result<(), String> {
    let is_header = |(name, value): &(String, String)| {
        HeaderName::try_from(name).is_ok() && HeaderValue::try_from(value).is_ok() && !value.is_empty()
    };
    let are_headers = |list: String| pairs(&list).is_some_and(|all| all.iter().all(is_header));
    if !option(&variable, "HEADERS").is_none_or(are_headers) {
        return Err("write OTEL_EXPORTER_OTLP_HEADERS as in authorization=Bearer%20abc,team=shop".to_owned());
    }
    if variable("OTEL_RESOURCE_ATTRIBUTES").is_some_and(|list| pairs(&list).is_none()) {
        warnings
            .push("OTEL_RESOURCE_ATTRIBUTES is ignored; write it as in team=shop,owner=Ann%20Lee".to_owned());
    }

    let has_login = |url: String| url.split('/').nth(2).is_some_and(|authority| authority.contains('@'));
    if option(&variable, "ENDPOINT").is_some_and(has_login) {
        return Err("OTEL_EXPORTER_OTLP_ENDPOINT has a login; use OTEL_EXPORTER_OTLP_HEADERS".to_owned());
    }

    for name in ["OTEL_BSP_MAX_QUEUE_SIZE", "OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "OTEL_BSP_SCHEDULE_DELAY"] {
        let Some(text) = variable(name) else { continue };
        let advice = format!("write a number from 1 to {BATCH_OPTION_MAX}");
        match text.parse() {
            Ok(1..=BATCH_OPTION_MAX) => {}
            Ok(_) => return Err(format!("{name} is {text:?}; {advice}")),
            Err(_) => warnings.push(format!("{name} is {text:?}, and is ignored; {advice}")),
        }
    }
    Ok(())
}

fn sampling(sampler: Option<&str>, argument: Option<&str>, warnings: &mut Vec<String>) -> Sampling {
    let sampler = sampler.unwrap_or("parentbased_always_on");
    let for_roots = sampler.strip_prefix("parentbased_");

    let ratio = match (for_roots.unwrap_or(sampler), argument) {
        ("always_on", _) | ("traceidratio", None) => 1.0,
        ("always_off", _) => 0.0,
        ("traceidratio", Some(text)) => {
            text.parse().ok().filter(|ratio| (0.0..=1.0).contains(ratio)).unwrap_or_else(|| {
                let advice = "write 0 to 1, such as 0.01";
                warnings.push(format!(
                    "OTEL_TRACES_SAMPLER_ARG is {text:?}, so all traces are sampled; {advice}"
                ));
                1.0
            })
        }
        _ => {
            warnings.push(format!(
                "OTEL_TRACES_SAMPLER is {sampler:?}, and is ignored; use always_on, always_off or traceidratio, \
                 or one of them after parentbased_"
            ));
            return Sampling { ratio: 1.0, follows_parent: true };
        }
    };
    Sampling { ratio, follows_parent: for_roots.is_some() }
}

/// Returns an error if the variables would keep a node from starting. It builds the exporter as a start does.
pub fn check() -> Result<(), String> {
    #[cfg(feature = "otel")]
    if let Some(wanted) = wanted(variable, &mut Vec::new())? {
        exporter::check(&wanted)?;
    }
    Ok(())
}

/// Says which variables a node would ignore.
pub fn warnings() -> Vec<String> {
    let mut warnings = Vec::new();
    let found = wanted(variable, &mut warnings);

    // A platform may set the variables for all its programs, so they are no reason to exit.
    if !cfg!(feature = "otel") && found != Ok(None) {
        return vec![
            "OTEL_* asks for traces, but this program was built without ringwork's feature `otel`".to_owned(),
        ];
    }
    warnings
}

/// Starts the exporter, unless another node of this process has.
#[cfg_attr(not(feature = "otel"), allow(unused_variables))]
pub(crate) fn start(node_name: &str) -> Result<(), String> {
    for warning in warnings() {
        tracing::warn!("{warning}");
    }

    #[cfg(feature = "otel")]
    if let Some(wanted) = wanted(variable, &mut Vec::new())? {
        exporter::start(&wanted, node_name)?;
    }
    Ok(())
}

/// The header `traceparent` for the present span of the program's own OpenTelemetry, if it has one.
pub fn outer_traceparent() -> Option<String> {
    #[cfg(feature = "otel")]
    return exporter::outer_traceparent();
    #[cfg(not(feature = "otel"))]
    None
}

/// Waits a moment for the export of the spans that are queued.
pub(crate) async fn flush() {
    #[cfg(feature = "otel")]
    exporter::flush().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    const ON: &str = "EXPORTER_OTLP_ENDPOINT=http://collector:4318/";

    /// Also returns the number of warnings.
    fn wanted_by(line: &str) -> (Result<Option<Wanted>, String>, usize) {
        let variable = |name: &str| {
            let mut given = line.split(' ').filter_map(|pair| pair.split_once('='));
            Some(given.find(|(known, _)| name.strip_prefix("OTEL_") == Some(known))?.1.to_owned())
        };
        let mut warnings = Vec::new();
        (wanted(variable, &mut warnings), warnings.len())
    }

    #[test]
    fn the_variables_are_obeyed_or_refused() {
        for (line, sampling) in [
            (String::new(), None),
            (format!("{ON} SDK_DISABLED=True"), None),
            (format!("{ON} TRACES_EXPORTER=none"), None),
            ("TRACES_EXPORTER=OTLP EXPORTER_OTLP_PROTOCOL=HTTP/protobuf".to_owned(), Some((1.0, true))),
            (format!("{ON} TRACES_SAMPLER=parentbased_always_off"), Some((0.0, true))),
            (format!("{ON} TRACES_SAMPLER=traceidratio TRACES_SAMPLER_ARG=0.01"), Some((0.01, false))),
        ] {
            let (found, warnings) = wanted_by(&line);
            let found = found.unwrap().map(|it| (it.sampling.ratio, it.sampling.follows_parent));
            assert_eq!((found, warnings), (sampling, 0), "{line}");
        }

        let unlimited = wanted_by(&format!("{ON} EXPORTER_OTLP_TIMEOUT=0")).0.unwrap().unwrap();
        assert_eq!(
            (unlimited.endpoint.unwrap().as_str(), unlimited.timeout),
            ("http://collector:4318/v1/traces", None)
        );

        for wrong in [
            "EXPORTER_OTLP_PROTOCOL=grpc",
            "EXPORTER_OTLP_TRACES_ENDPOINT=collector:4318",
            "EXPORTER_OTLP_CLIENT_KEY=key.pem",
            "PROPAGATORS=b3",
            "EXPORTER_OTLP_HEADERS=Authorization:abc",
            "EXPORTER_OTLP_HEADERS=a=b%0A",
            "EXPORTER_OTLP_TRACES_ENDPOINT=http://ann:secret@collector",
            "BSP_MAX_QUEUE_SIZE=0",
        ] {
            assert!(wanted_by(&format!("{ON} {wrong}")).0.is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_value_that_cannot_be_parsed_has_its_default_and_a_warning() {
        for unparsed in [
            "SDK_DISABLED=yes",
            "TRACES_EXPORTER=otlp,console",
            "EXPORTER_OTLP_TIMEOUT=10s",
            "RESOURCE_ATTRIBUTES=team",
            "BSP_SCHEDULE_DELAY=5s",
            "TRACES_SAMPLER=xray",
            "TRACES_SAMPLER=parentbased_traceidratio TRACES_SAMPLER_ARG=1%",
        ] {
            assert_eq!(wanted_by(&format!("{ON} {unparsed}")), (wanted_by(ON).0, 1), "{unparsed}");
        }
    }
}
