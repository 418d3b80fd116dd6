//! Exports spans as OTLP protobuf over HTTP.
//!
//! A dedicated thread sends spans from a queue. Requests never wait for the collector: spans are dropped when the queue
//! is full.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, StatusCode};
use opentelemetry::propagation::TextMapPropagator;
use opentelemetry::trace::{SpanKind, Status, TracerProvider};
use opentelemetry::{Context, Key};
use opentelemetry_http::{Bytes, HeaderExtractor, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::resource::{EnvResourceDetector, ResourceDetector};
use opentelemetry_sdk::trace::{SdkTracer, SdkTracerProvider, SpanData, SpanExporter};
use tracing::{Level, Metadata, Span};
use tracing_opentelemetry::OpenTelemetrySpanExt;

use crate::VERSION;

const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the final flush may take at process exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum size of a collector's response, in bytes.
const MAX_RESPONSE_BYTES: u64 = 64 << 10;

/// Maps span fields to the names of the OpenTelemetry semantic conventions.
const ATTRIBUTE_NAMES: [(&str, &str); 6] = [
    ("method", "http.request.method"),
    ("route", "http.route"),
    ("status", "http.response.status_code"),
    ("operation", "db.operation.name"),
    ("database", "db.namespace"),
    ("caller", "user.name"),
];

/// A guard for span export. Dropping it flushes the remaining spans and stops the exporter.
#[derive(Debug)]
pub struct Traces(SdkTracerProvider);

impl Traces {
    /// Starts exporting to the collector at `endpoint`.
    pub(crate) fn start(endpoint: &str) -> Result<Self, opentelemetry_otlp::ExporterBuildError> {
        let exporter = opentelemetry_otlp::SpanExporter::builder()
            .with_http()
            .with_http_client(Collector::new(endpoint))
            .with_endpoint(endpoint)
            .build()?;
        let resource = Resource::builder()
            .with_service_name(service_name())
            .with_attribute(opentelemetry::KeyValue::new("service.version", VERSION))
            .build();
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(RenamingExporter(exporter))
            .with_resource(resource)
            .build();
        Ok(Self(provider))
    }

    pub(crate) fn tracer(&self) -> SdkTracer {
        self.0.tracer("pliantdb")
    }
}

impl Drop for Traces {
    fn drop(&mut self) {
        if let Err(error) = self.0.shutdown_with_timeout(FLUSH_TIMEOUT) {
            tracing::debug!(%error, "Failed to flush the remaining spans");
        }
    }
}

/// `OTEL_SERVICE_NAME`, else `service.name` in `OTEL_RESOURCE_ATTRIBUTES`, else the product's name.
fn service_name() -> String {
    let variable = std::env::var("OTEL_SERVICE_NAME")
        .ok()
        .filter(|name| !name.is_empty());
    let attribute = EnvResourceDetector::new()
        .detect()
        .get(&Key::from_static_str("service.name"));
    let name = variable.or(attribute.map(|name| name.to_string()));
    name.unwrap_or_else(|| "pliantdb".to_owned())
}

/// Selects PliantDB's spans, and its warnings and errors.
pub(crate) fn is_exported(metadata: &Metadata<'_>) -> bool {
    metadata.target().starts_with("pliantdb") && (metadata.is_span() || *metadata.level() <= Level::WARN)
}

/// Sets the span's parent from the W3C `traceparent` header, if present.
pub(crate) fn continue_trace(span: &Span, headers: &HeaderMap) {
    if headers.contains_key(const { HeaderName::from_static("traceparent") }) {
        let propagator = TraceContextPropagator::new();
        let parent = propagator.extract_with_context(&Context::new(), &HeaderExtractor(headers));
        // Fails if span export is disabled.
        let _ = span.set_parent(parent);
    }
}

/// Records the response status for traces only. Recording a span field would reformat all fields for the log.
pub(crate) fn record_status(span: &Span, status: u16) {
    span.set_attribute("status", i64::from(status));
}

/// Marks a span as failed by a server error.
pub(crate) fn mark_failed(span: &Span, reason: &'static str) {
    span.set_status(Status::error(reason));
}

/// Applies the semantic conventions at export time, off the request path.
#[derive(Debug)]
struct RenamingExporter(opentelemetry_otlp::SpanExporter);

impl SpanExporter for RenamingExporter {
    async fn export(&self, mut batch: Vec<SpanData>) -> OTelSdkResult {
        batch.iter_mut().for_each(apply_conventions);
        self.0.export(batch).await
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.0.shutdown_with_timeout(timeout)
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.0.force_flush()
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.0.set_resource(resource);
    }
}

fn apply_conventions(span: &mut SpanData) {
    let field = |name: &str| {
        let found = span.attributes.iter().find(|field| field.key.as_str() == name);
        found.map(|field| field.value.as_str().into_owned())
    };
    let found = match (field("method"), field("route"), field("operation")) {
        (Some(method), Some(route), _) => Some(format!("{method} {route}")),
        (_, _, operation) => operation,
    };
    if let Some(found) = found {
        span.name = found.into();
        span.span_kind = SpanKind::Server;
    }
    for field in &mut span.attributes {
        if let Some((_, standard)) = ATTRIBUTE_NAMES
            .iter()
            .find(|(ours, _)| *ours == field.key.as_str())
        {
            field.key = Key::from_static_str(standard);
        }
    }
}

/// The HTTP client for the collector. It logs only the start and the end of an outage.
struct Collector {
    agent: ureq::Agent,
    endpoint: String,
    is_failing: AtomicBool,
}

impl Collector {
    fn new(endpoint: &str) -> Self {
        let config = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .timeout_global(Some(SEND_TIMEOUT))
            .proxy(None)
            .max_redirects(0)
            .build();
        Self {
            agent: config.into(),
            endpoint: endpoint.to_owned(),
            is_failing: AtomicBool::new(false),
        }
    }

    fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, ureq::Error> {
        let response = self.agent.run(request.map(|body| body.to_vec()))?;
        let (head, mut body) = response.into_parts();
        let body = body.with_config().limit(MAX_RESPONSE_BYTES).read_to_vec()?;
        Ok(Response::from_parts(head, Bytes::from(body)))
    }

    fn record_result(&self, failure: Option<String>) {
        let was_failing = self.is_failing.swap(failure.is_some(), Ordering::Relaxed);
        let endpoint = self.endpoint.as_str();
        match failure {
            Some(reason) if !was_failing => {
                tracing::warn!(
                    endpoint,
                    reason,
                    "Span export failed; dropping spans until the collector recovers"
                );
            }
            None if was_failing => tracing::info!(endpoint, "Span export has recovered"),
            _ => {}
        }
    }
}

impl fmt::Debug for Collector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Collector").field(&self.endpoint).finish()
    }
}

#[async_trait::async_trait]
impl HttpClient for Collector {
    /// Blocks, which is safe on the exporter's dedicated thread.
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let response = self.send(request);
        self.record_result(match &response {
            Ok(response) if response.status() == StatusCode::OK => None,
            Ok(response) => Some(format!("the collector returned {}", response.status())),
            Err(error) => Some(error.to_string()),
        });
        Ok(response?)
    }
}
