//! Entities that log, keep a history, and start each kind of job. For the tests of logs, metrics, history and traces.

use ringwork::entities::*;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Parcel {
    stamps: u64,
    is_signed: bool,
    /// Only operators set these. serde has no JSON for such a key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    shelves: BTreeMap<(String, u32), u32>,
    #[serde(default, skip_serializing_if = "Log::is_empty")]
    scanners: Log<Ipv4Addr>,
}

#[derive(Serialize, Deserialize)]
struct Print;

impl Effect for Print {
    const NAME: &'static str = "print";
}

#[ringwork::entity("parcels", history = 5)]
impl Parcel {
    #[route]
    fn stamp(&mut self, count: u64) -> Result<u64, String> {
        tracing::info!("a parcel is stamped");
        assert!(count != 13, "as asked");
        self.stamps += Some(count).filter(|count| *count > 0).ok_or("no stamps")?;
        Ok(self.stamps)
    }

    #[route]
    fn label(&self, prefix: String, sizes: Vec<u64>) -> String {
        format!("{prefix} {sizes:?} {}", self.stamps)
    }

    /// Starts a message, a timer and an effect.
    #[route]
    async fn weigh(&mut self, context: &mut Context) {
        tokio::time::sleep(Duration::from_millis(30)).await;
        tracing::info!("a parcel is weighed");
        self.stamps += 1;

        context.send(Self::to(format!("{}-box", context.key())).stamp(1));
        context.set_timer("again", Duration::from_millis(100), Self::later().stamp(1));
        context.start(Print);
    }

    #[route]
    fn post(&mut self, context: &mut Context, name: String, is_lost: bool) {
        self.stamps += 1;
        context.run(&name, Self::later().deliver(is_lost));
    }

    #[workflow]
    async fn deliver(flow: &Flow<Self>, is_lost: bool) -> Result<(), Cancelled> {
        tracing::info!("a delivery begins");
        flow.sleep("sort", Duration::from_millis(10)).await?;

        let drive = async |_| {
            tracing::info!("a parcel is on its way");
            if is_lost { Err("<b>lost</b>".to_owned()) } else { Ok(7) }
        };
        if flow.step(("drive", 1), drive).attempts(1).await.is_ok() {
            tracing::info!("a parcel waits");
            flow.until("signature", Duration::from_secs(3600), |parcel| parcel.is_signed).await?;
        }
        tracing::info!("a delivery ends");
        Ok(())
    }

    #[route]
    fn sign(&mut self) {
        self.is_signed = true;
    }

    #[route]
    fn discard(&mut self, context: &mut Context) {
        context.delete();
    }
}

/// Starts an axum server in this process, on a runtime and with a tracer of its own, and returns its address. Its
/// handler calls a parcel, and replies with the ids of its span.
#[cfg(feature = "heavy-tests")]
#[allow(clippy::unwrap_used, clippy::disallowed_methods)] // it is a part of a test, and stands for another server
async fn start_outside(parcels: Entities<Parcel>) -> String {
    use opentelemetry::trace::{TraceContextExt, TracerProvider};
    use tracing::Instrument;
    use tracing_opentelemetry::OpenTelemetrySpanExt;
    use tracing_subscriber::layer::SubscriberExt;

    let handler = move || {
        let calls = async move {
            parcels.at("outside").weigh().await.unwrap();
            parcels.at("outside").post("first".to_owned(), false).await.unwrap();
            let ids = tracing::Span::current().context().span().span_context().clone();
            format!("{} {}", ids.trace_id(), ids.span_id())
        };
        calls.instrument(tracing::info_span!("request"))
    };

    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    listener.set_nonblocking(true).unwrap();

    std::thread::spawn(move || {
        let tracer = opentelemetry_sdk::trace::SdkTracerProvider::builder().build().tracer("outside");
        let subscriber =
            tracing_subscriber::registry().with(tracing_opentelemetry::layer().with_tracer(tracer));
        let _default = tracing::subscriber::set_default(subscriber);

        let router = axum::Router::new().route("/", axum::routing::get(handler));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async { axum::serve(tokio::net::TcpListener::from_std(listener)?, router).await })
    });
    address.to_string()
}

/// `LEDGER_LOGGER` adds a layer to the logger, or installs a subscriber in its place.
pub(crate) fn add(modules: Modules) -> Modules {
    let modules = modules.entity::<Parcel>().effect(async |Print, _| {
        tracing::info!("a label is printed");
        Ok(())
    });
    #[cfg(feature = "heavy-tests")]
    let modules = modules.routes(|app| _ = app.route("/outside", web::post().to(start_outside)));
    match std::env::var("LEDGER_LOGGER").as_deref() {
        Ok("layer") => {
            modules.log_layer(tracing_subscriber::fmt::layer().json().with_writer(std::io::stderr))
        }
        Ok("subscriber") => {
            tracing_subscriber::fmt().json().with_writer(std::io::stderr).init();
            modules
        }
        _ => modules,
    }
}
