//! Reads the variables `OTEL_*`, and starts the exporter of traces if they ask for it. The exporter itself needs the
//! feature `otel`.

#[cfg(feature = "otel")]
mod exporter;

use actix_web::http::header::{HeaderName, HeaderValue};
use ringwork_http::percent;
use ringwork_platform::metrics::Metrics;
use ringwork_platform::spans::Sampling;
use ringwork_platform::telemetry::Counter;

/// The queue is allocated at the start, so its size needs a bound.
const BATCH_OPTION_MAX: u32 = 1_000_000;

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

/// Returns `None` if no traces are wanted. The library would ignore an option that it lacks, so this refuses those.
fn wanted(variable: impl Fn(&str) -> Option<String>) -> Result<Option<Sampling>, String> {
    let word = |name: &str| variable(name).map(|value| value.to_ascii_lowercase());
    match (word("OTEL_SDK_DISABLED").as_deref(), word("OTEL_TRACES_EXPORTER").as_deref()) {
        (Some("true"), _) | (_, Some("none")) => return Ok(None),
        (_, None) if option(&variable, "ENDPOINT").is_none() => return Ok(None),
        (_, None | Some("otlp")) => {}
        (_, Some(other)) => return Err(format!("OTEL_TRACES_EXPORTER is {other:?}; use otlp or none")),
    }

    if let Some(protocol) = option(&variable, "PROTOCOL").filter(|protocol| protocol != "http/protobuf") {
        return Err(format!(
            "OTEL_EXPORTER_OTLP_PROTOCOL is {protocol:?}; use http/protobuf, which receivers usually take at port 4318"
        ));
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
    check_values(&variable)?;
    if word("OTEL_PROPAGATORS").is_some_and(|all| !all.split(',').any(|name| name.trim() == "tracecontext")) {
        return Err("OTEL_PROPAGATORS lacks tracecontext, which is the only one that a node has".to_owned());
    }

    sampling(word("OTEL_TRACES_SAMPLER").as_deref(), word("OTEL_TRACES_SAMPLER_ARG").as_deref()).map(Some)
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
fn check_values(variable: impl Fn(&str) -> Option<String>) -> Result<(), String> {
    let is_header = |(name, value): &(String, String)| {
        HeaderName::try_from(name).is_ok() && HeaderValue::try_from(value).is_ok() && !value.is_empty()
    };
    let are_headers = |list: String| pairs(&list).is_some_and(|all| all.iter().all(is_header));
    if !option(&variable, "HEADERS").is_none_or(are_headers) {
        return Err("write OTEL_EXPORTER_OTLP_HEADERS as in authorization=Bearer%20abc,team=shop".to_owned());
    }
    if variable("OTEL_RESOURCE_ATTRIBUTES").is_some_and(|list| pairs(&list).is_none()) {
        return Err("write OTEL_RESOURCE_ATTRIBUTES as in team=shop,owner=Ann%20Lee".to_owned());
    }

    let has_login = |url: String| url.split('/').nth(2).is_some_and(|authority| authority.contains('@'));
    if option(&variable, "ENDPOINT").is_some_and(has_login) {
        return Err("OTEL_EXPORTER_OTLP_ENDPOINT has a login; use OTEL_EXPORTER_OTLP_HEADERS".to_owned());
    }

    for name in ["OTEL_BSP_MAX_QUEUE_SIZE", "OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "OTEL_BSP_SCHEDULE_DELAY"] {
        if let Some(text) = variable(name).filter(|text| !matches!(text.parse(), Ok(1..=BATCH_OPTION_MAX))) {
            return Err(format!("{name} is {text:?}; write a number from 1 to {BATCH_OPTION_MAX}"));
        }
    }
    Ok(())
}

fn sampling(sampler: Option<&str>, argument: Option<&str>) -> Result<Sampling, String> {
    let sampler = sampler.unwrap_or("parentbased_always_on");
    let for_roots = sampler.strip_prefix("parentbased_");

    let ratio = match (for_roots.unwrap_or(sampler), argument) {
        ("always_on", _) | ("traceidratio", None) => 1.0,
        ("always_off", _) => 0.0,
        ("traceidratio", Some(text)) => {
            let ratio = text.parse().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
            ratio.ok_or_else(|| format!("OTEL_TRACES_SAMPLER_ARG is {text:?}; write 0 to 1, such as 0.01"))?
        }
        _ => {
            return Err(format!(
                "OTEL_TRACES_SAMPLER is {sampler:?}; use always_on, always_off or traceidratio, \
                 or one of them after parentbased_"
            ));
        }
    };
    Ok(Sampling { ratio, follows_parent: for_roots.is_some() })
}

/// Returns an error if the variables would keep a node from starting.
pub fn check() -> Result<(), String> {
    if cfg!(feature = "otel") { wanted(variable).map(drop) } else { Ok(()) }
}

/// Starts the exporter, unless another node of this process has.
#[cfg(feature = "otel")]
pub(crate) fn start(node_name: &str) -> Result<(), String> {
    wanted(variable)?.map_or(Ok(()), |sampling| exporter::start(sampling, node_name))
}

/// A platform may set the variables for all its programs, so they are no reason to exit.
#[cfg(not(feature = "otel"))]
pub(crate) fn start(_node_name: &str) -> Result<(), String> {
    if wanted(variable) != Ok(None) {
        tracing::warn!(
            "OTEL_* asks for traces, but this program was built without ringwork's feature `otel`"
        );
    }
    Ok(())
}

/// Waits a moment for the export of the spans that are queued.
pub(crate) async fn flush() {
    #[cfg(feature = "otel")]
    exporter::flush().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted_by(line: &str) -> Result<Option<Sampling>, String> {
        wanted(|name| {
            let mut given = line.split(' ').filter_map(|pair| pair.split_once('='));
            Some(given.find(|(known, _)| name.strip_prefix("OTEL_") == Some(known))?.1.to_owned())
        })
    }

    #[test]
    fn the_variables_are_obeyed_or_refused() {
        const ON: &str = "EXPORTER_OTLP_ENDPOINT=http://collector:4318";
        for (line, sampling) in [
            (String::new(), None),
            (format!("{ON} SDK_DISABLED=True"), None),
            (format!("{ON} TRACES_EXPORTER=none"), None),
            ("TRACES_EXPORTER=otlp".to_owned(), Some((1.0, true))),
            (format!("{ON} TRACES_SAMPLER=parentbased_always_off"), Some((0.0, true))),
            (format!("{ON} TRACES_SAMPLER=traceidratio TRACES_SAMPLER_ARG=0.01"), Some((0.01, false))),
        ] {
            assert_eq!(wanted_by(&line).unwrap().map(|it| (it.ratio, it.follows_parent)), sampling, "{line}");
        }

        for wrong in [
            "TRACES_EXPORTER=zipkin",
            "EXPORTER_OTLP_PROTOCOL=grpc",
            "EXPORTER_OTLP_TRACES_ENDPOINT=collector:4318",
            "EXPORTER_OTLP_CLIENT_KEY=key.pem",
            "PROPAGATORS=b3",
            "EXPORTER_OTLP_HEADERS=Authorization:abc",
            "EXPORTER_OTLP_HEADERS=a=b%0A",
            "EXPORTER_OTLP_TRACES_ENDPOINT=http://ann:secret@collector",
            "RESOURCE_ATTRIBUTES=team",
            "BSP_SCHEDULE_DELAY=5s",
            "BSP_MAX_QUEUE_SIZE=0",
            "TRACES_SAMPLER=xray",
            "TRACES_SAMPLER=traceidratio TRACES_SAMPLER_ARG=1%",
        ] {
            assert!(wanted_by(&format!("{ON} {wrong}")).is_err(), "{wrong}");
        }
    }
}
