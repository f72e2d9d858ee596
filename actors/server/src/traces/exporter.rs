//! Sends spans to a receiver with OTLP over HTTP. The library's batch processor has a bounded queue and a thread of its
//! own, and drops a span if the queue is full. So a receiver that hangs delays no call.

use super::{ENDED, EXPORTED, Wanted, option, pairs, variable};
use opentelemetry::trace::{
    SpanContext, SpanId, SpanKind, Status, TraceContextExt, TraceFlags, TraceId, TraceState,
};
use opentelemetry::{Context, InstrumentationScope, KeyValue};
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{Protocol, WithExportConfig, WithHttpConfig};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceResponse;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::resource::TelemetryResourceDetector;
use opentelemetry_sdk::trace::{BatchSpanProcessor, SpanData, SpanExporter, SpanProcessor};
use prost::Message;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_net::certificates;
use ringwork_platform::spans::{self, Attribute, Span};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::error::Error;
use std::iter::successors;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::oneshot;

/// The library needs some limit. This is the longest one that the specification lets a variable name.
const UNLIMITED_TIMEOUT: Duration = Duration::from_millis(i32::MAX as u64);
/// A receiver that hangs must not keep a node from stopping.
const FLUSH_WITHIN: Duration = Duration::from_secs(2);

static PROCESSOR: OnceLock<BatchSpanProcessor> = OnceLock::new();
/// How many spans of the last batch the receiver has rejected. One batch is sent at a time.
static LAST_REJECTED: AtomicU64 = AtomicU64::new(0);

/// Counts the spans that the receiver has accepted.
#[derive(Debug)]
struct Counting(opentelemetry_otlp::SpanExporter);

/// The library neither says why an export has failed, nor returns how many spans of a batch were rejected.
#[derive(Debug)]
struct Client(reqwest::blocking::Client);

#[async_trait::async_trait]
impl HttpClient for Client {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let receiver = request.uri().authority().map(ToString::to_string);
        let answer = self.0.send_bytes(request).await;

        let cause = match &answer {
            Ok(response) if response.status().is_success() => {
                let body = ExportTraceServiceResponse::decode(response.body().clone()).unwrap_or_default();
                let rejected = body.partial_success.map_or(0, |partial| partial.rejected_spans);
                LAST_REJECTED.store(rejected.try_into().unwrap_or(0), Ordering::Relaxed);
                return answer;
            }
            Ok(response) => format!("the receiver answers {}", response.status()),
            // The outer errors quote the whole URL, which can have a token.
            Err(error) => successors(Some(&**error as &dyn Error), |error| (*error).source())
                .last()
                .map(ToString::to_string)
                .unwrap_or_default(),
        };
        tracing::warn!(receiver, cause, "spans could not be exported");
        answer
    }
}

impl SpanExporter for Counting {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let count = batch.len() as u64;
        self.0
            .export(batch)
            .await
            .inspect(|()| EXPORTED.add(count.saturating_sub(LAST_REJECTED.load(Ordering::Relaxed))))
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.0.set_resource(resource);
    }
}

fn trusted_certificates() -> Result<Vec<CertificateDer<'static>>, String> {
    let Some(path) = option(variable, "CERTIFICATE") else {
        return Ok(rustls_native_certs::load_native_certs().certs);
    };

    let found = CertificateDer::pem_file_iter(&path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(format!("OTEL_EXPORTER_OTLP_CERTIFICATE: {path} has no certificate in PEM")),
        Err(error) => Err(format!("OTEL_EXPORTER_OTLP_CERTIFICATE: {path}: {error}")),
    }
}

/// The library reads the compression by itself. It reads the headers too, but takes an empty variable for a set one.
fn build(wanted: &Wanted) -> Result<Counting, String> {
    let timeout = wanted.timeout.unwrap_or(UNLIMITED_TIMEOUT);
    let encryption = certificates::for_client_that_trusts(trusted_certificates()?);
    let encryption = Arc::unwrap_or_clone(encryption.map_err(|error| error.to_string())?);

    let client = reqwest::blocking::Client::builder().tls_backend_preconfigured(encryption).timeout(timeout);
    let client = client.build().map_err(|error| error.to_string())?;

    // The library decodes their values once more.
    let headers = wanted.headers.iter().map(|(name, value)| (name.clone(), value.replace('%', "%25")));
    let builder = opentelemetry_otlp::SpanExporter::builder().with_http();
    builder
        .with_http_client(Client(client))
        .with_headers(headers.collect())
        .with_protocol(Protocol::HttpBinary)
        .with_endpoint(wanted.endpoint.clone().unwrap_or_default())
        .with_timeout(timeout)
        .build()
        .map(Counting)
        .map_err(|error| error.to_string())
}

/// The blocking client refuses to be built or dropped on a thread of an asynchronous runtime.
fn on_plain_thread<T: Send>(work: impl FnOnce() -> Result<T, String> + Send) -> Result<T, String> {
    std::thread::scope(|scope| scope.spawn(work).join())
        .unwrap_or_else(|_| Err("its client has panicked".to_owned()))
        .map_err(|why| format!("traces cannot be exported: {why}"))
}

pub(super) fn check(wanted: &Wanted) -> Result<(), String> {
    on_plain_thread(|| build(wanted).map(drop))
}

/// A layer of `tracing-opentelemetry` makes the context of each entered span the current one.
pub(super) fn outer_traceparent() -> Option<String> {
    Context::map_current(|context| {
        let span = context.span();
        let ids = Some(span.span_context()).filter(|ids| ids.is_valid())?;
        Some(format!("00-{}-{}-0{}", ids.trace_id(), ids.span_id(), u8::from(ids.is_sampled())))
    })
}

/// Later values replace earlier ones, so the variables take precedence over the names of the program and the node.
fn resource(node_name: &str) -> Resource {
    let given = variable("OTEL_RESOURCE_ATTRIBUTES").and_then(|list| pairs(&list)).unwrap_or_default();
    Resource::builder_empty()
        .with_service_name(PROGRAM.to_string())
        .with_attribute(KeyValue::new("service.instance.id", node_name.to_owned()))
        .with_detector(Box::new(TelemetryResourceDetector))
        .with_attributes(given.into_iter().map(|(name, value)| KeyValue::new(name, value)))
        .with_attributes(variable("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name)))
        .build()
}

fn converted(span: Span, scope: &InstrumentationScope) -> SpanData {
    let attribute = |(name, value)| match value {
        Attribute::Text(text) => KeyValue::new(name, text),
        Attribute::Integer(number) => KeyValue::new(name, number),
        Attribute::Seconds(seconds) => KeyValue::new(name, seconds),
    };
    let trace_id = TraceId::from_bytes(span.context.trace_id);
    let span_id = SpanId::from(span.context.span_id.get());

    SpanData {
        span_context: SpanContext::new(trace_id, span_id, TraceFlags::SAMPLED, false, TraceState::NONE),
        parent_span_id: span.parent.map_or(SpanId::INVALID, |parent| parent.get().into()),
        parent_span_is_remote: span.is_server && span.parent.is_some(),
        span_kind: if span.is_server { SpanKind::Server } else { SpanKind::Internal },
        name: span.name.into(),
        start_time: UNIX_EPOCH + span.begun,
        end_time: UNIX_EPOCH + span.ended,
        attributes: span.attributes.into_iter().map(attribute).collect(),
        dropped_attributes_count: 0,
        events: Default::default(),
        links: Default::default(),
        status: if span.has_failed { Status::error("") } else { Status::Unset },
        instrumentation_scope: scope.clone(),
    }
}

pub(super) fn start(wanted: &Wanted, node_name: &str) -> Result<(), String> {
    if PROCESSOR.get().is_some() {
        return Ok(());
    }

    let propagators = variable("OTEL_PROPAGATORS").unwrap_or_default().to_ascii_lowercase();
    for propagator in
        propagators.split(',').map(str::trim).filter(|name| !["", "tracecontext"].contains(name))
    {
        tracing::warn!(propagator, "OTEL_PROPAGATORS names a propagator that a node does not have");
    }

    let exporter = on_plain_thread(|| build(wanted))?;
    let mut processor = BatchSpanProcessor::builder(exporter).build();
    processor.set_resource(&resource(node_name));

    let processor = PROCESSOR.get_or_init(|| processor);
    let scope = InstrumentationScope::builder("ringwork").with_version(env!("CARGO_PKG_VERSION")).build();
    spans::export_with(wanted.sampling, move |span| {
        ENDED.increment();
        processor.on_end(converted(span, &scope));
    });
    Ok(())
}

pub(super) async fn flush() {
    let Some(processor) = PROCESSOR.get() else { return };
    let (sender, flushed) = oneshot::channel();

    // If the thread cannot start, the sender is dropped, and nothing is waited for.
    let _ = std::thread::Builder::new().spawn(move || sender.send(processor.force_flush().is_ok()));
    let _ = tokio::time::timeout(FLUSH_WITHIN, flushed).await;
}
