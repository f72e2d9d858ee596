//! The spans of distributed traces, and the header `traceparent` of W3C Trace Context. This module decides which
//! requests are sampled. It passes finished spans to the exporter of the process, and creates none without one.

use crate::randomness::Randomness;
use crate::time::Clock;
use crate::trace::Cause;
use ringwork_core::internal::Draw;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::num::NonZeroU64;
use std::sync::OnceLock;
use std::time::Duration;

/// The length of a header of version 0, such as `00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01`.
const HEADER_BYTES: usize = 55;
const SAMPLED_FLAG: u128 = 1;

static EXPORTER: OnceLock<Exporter> = OnceLock::new();

thread_local! {
    /// Ids only have to differ from each other, so one random seed for each thread is enough.
    static IDS: RefCell<Draw> =
        RefCell::new(Draw::from_seed(Randomness::system().bytes().map_or(0, u64::from_be_bytes)));
}

/// Names one span of a trace. Other spans refer to it as their parent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TraceContext {
    /// All spans of a trace share it.
    pub trace_id: [u8; 16],
    /// The span.
    pub span_id: NonZeroU64,
    /// How many stored messages, timers, effects and runs lie between the request and this span.
    pub hops: u8,
}

impl TraceContext {
    /// The trace's id in 32 hexadecimal digits, as viewers of traces show it.
    pub fn trace_id_text(&self) -> String {
        format!("{:032x}", u128::from_be_bytes(self.trace_id))
    }

    /// The value of the header `traceparent`.
    pub fn header(&self) -> String {
        format!("00-{}-{:016x}-01", self.trace_id_text(), self.span_id)
    }

    /// Reads that header, and also returns whether its sender samples the trace. The standard requires that an invalid
    /// header is treated like none.
    fn parse(header: &[u8]) -> Option<(Self, bool)> {
        let (known, later) = header.trim_ascii().split_at_checked(HEADER_BYTES)?;
        let mut fields = str::from_utf8(known).ok()?.split('-');
        let mut number = |digits: usize| {
            let field = fields.next().filter(|field| field.len() == digits)?;
            let is_hexadecimal = field.bytes().all(|digit| digit.is_ascii_hexdigit());
            u128::from_str_radix(field, 16).ok().filter(|_| is_hexadecimal)
        };
        let [version, trace_id, span_id, flags] = [number(2)?, number(32)?, number(16)?, number(2)?];

        // A later version may append fields.
        let has_valid_end = later.is_empty() || version > 0 && later.starts_with(b"-");
        let context =
            Self { trace_id: trace_id.to_be_bytes(), span_id: NonZeroU64::new(span_id as u64)?, hops: 0 };
        (has_valid_end && version != 0xff && trace_id != 0).then_some((context, flags & SAMPLED_FLAG != 0))
    }
}

/// Which traces are recorded.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Sampling {
    /// The share of the traces, from 0 to 1.
    pub ratio: f64,
    /// If a request has a `traceparent`, its sender decides instead.
    pub follows_parent: bool,
}

impl Sampling {
    /// The decision depends only on the id, so the requests of one trace are all sampled or all left out.
    fn takes(self, trace_id: [u8; 16], is_parent_sampled: Option<bool>) -> bool {
        let position = (u128::from_be_bytes(trace_id) as u64) >> 1;
        let by_ratio = || position < (self.ratio * (1u64 << 63) as f64) as u64;
        is_parent_sampled.filter(|_| self.follows_parent).unwrap_or_else(by_ratio)
    }
}

struct Exporter {
    sampling: Sampling,
    clock: Clock,
    export: Box<dyn Fn(Span) + Send + Sync>,
}

impl Exporter {
    fn now(&self) -> Duration {
        let (wall_ms, micros) = self.clock.wall_ms_and_micros();
        Duration::from_millis(wall_ms) + Duration::from_micros(micros.into())
    }
}

/// Creates spans from now on. `export` must not block. A process has one exporter, so a second call changes nothing.
pub fn export_with(sampling: Sampling, export: impl Fn(Span) + Send + Sync + 'static) {
    let _ = EXPORTER.set(Exporter { sampling, clock: Clock::system(), export: Box::new(export) });
}

/// Whether this process exports traces.
#[inline]
pub fn is_on() -> bool {
    EXPORTER.get().is_some()
}

/// The value of an attribute.
#[derive(Clone, PartialEq, Debug)]
pub enum Attribute {
    /// A name or a key.
    Text(String),
    /// A count or a status.
    Integer(i64),
    /// A duration.
    Seconds(f64),
}

/// One piece of work within a trace. It is exported by [`Self::end`], and is left out if it is only dropped.
pub struct Span {
    /// What viewers show. It must not have a key, because they group spans by it.
    pub name: String,
    /// Whether it stands for the request of a client.
    pub is_server: bool,
    /// Its own ids.
    pub context: TraceContext,
    /// `None` for the root of a trace.
    pub parent: Option<NonZeroU64>,
    /// Its start, since 1970.
    pub begun: Duration,
    /// Its end, since 1970.
    pub ended: Duration,
    /// They must not have arguments, replies, tokens, or the texts of errors, which may quote any of those.
    pub attributes: Vec<(&'static str, Attribute)>,
    /// Whether the work has failed.
    pub has_failed: bool,
}

fn random_bits() -> u64 {
    IDS.with_borrow_mut(Draw::bits)
}

impl Span {
    /// Begins the first span on this node: of a request with this `traceparent`, or of work that nothing has asked
    /// for. Returns `None` unless the trace is sampled.
    pub fn sampled(traceparent: Option<&[u8]>) -> Option<Box<Self>> {
        let exporter = EXPORTER.get()?;
        let (parent, is_parent_sampled) = traceparent.and_then(TraceContext::parse).unzip();
        let new_id = || (u128::from(random_bits()) << 64 | u128::from(random_bits())).to_be_bytes();
        let trace_id = parent.map_or_else(new_id, |parent| parent.trace_id);

        let is_sampled = exporter.sampling.takes(trace_id, is_parent_sampled);
        is_sampled.then(|| Self::begin(exporter, trace_id, parent))
    }

    /// Begins a span below that of `cause`, if there is one.
    #[inline]
    pub fn below(cause: &Cause) -> Option<Box<Self>> {
        let parent = cause.trace?;
        Some(Self::begin(EXPORTER.get()?, parent.trace_id, Some(parent)))
    }

    fn begin(exporter: &Exporter, trace_id: [u8; 16], parent: Option<TraceContext>) -> Box<Self> {
        let span_id = NonZeroU64::new(random_bits()).unwrap_or(NonZeroU64::MIN);
        let now = exporter.now();
        Box::new(Self {
            name: String::new(),
            is_server: false,
            context: TraceContext { trace_id, span_id, hops: parent.map_or(0, |parent| parent.hops) },
            parent: parent.map(|parent| parent.span_id),
            begun: now,
            ended: now,
            attributes: Vec::new(),
            has_failed: false,
        })
    }

    /// Adds an attribute that is a text.
    pub fn add_text(&mut self, name: &'static str, text: impl Into<String>) {
        self.attributes.push((name, Attribute::Text(text.into())));
    }

    /// Ends the span now, and exports it.
    pub fn end(mut self) {
        if let Some(exporter) = EXPORTER.get() {
            self.ended = exporter.now().max(self.begun);
            (exporter.export)(self);
        }
    }
}

impl Cause {
    /// The cause of the work within a span. Without a span it is the same.
    #[inline]
    pub fn inside(self, span: Option<&Span>) -> Self {
        span.map_or(self, |span| Self { trace: Some(span.context), ..self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn a_header_is_read_as_the_standard_says() {
        let read = |text: &str| TraceContext::parse(text.as_bytes()).map(|(it, flag)| (it.header(), flag));
        let later_version = HEADER.replacen("00", "01", 1) + "-more";
        for same in [HEADER, &format!(" {HEADER}\t"), &HEADER.to_uppercase(), &later_version] {
            assert_eq!(read(same), Some((HEADER.to_owned(), true)), "{same}");
        }
        assert_eq!(read(&HEADER.replace("-01", "-02")), Some((HEADER.to_owned(), false)));

        for invalid in [
            "",
            &HEADER[1..],
            &format!("{HEADER}-more"),
            &HEADER.replacen("00", "ff", 1),
            &HEADER.replace("4b", "+b"),
            &HEADER.replace("4b", "é"),
            &HEADER.replace("00f067aa0ba902b7", &"0".repeat(16)),
            &HEADER.replace("4bf92f3577b34da6a3ce929d0e0e4736", &"0".repeat(32)),
        ] {
            assert_eq!(read(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn the_ratio_decides_unless_the_parent_does() {
        let count = |ratio, follows_parent, is_parent_sampled| {
            let mut draw = Draw::from_seed(1);
            let ids = (0..10_000).map(|_| u128::from(draw.bits()).to_be_bytes());
            ids.filter(|id| Sampling { ratio, follows_parent }.takes(*id, is_parent_sampled)).count()
        };

        assert_eq!([count(0.0, true, None), count(1.0, true, None)], [0, 10_000]);
        assert_eq!([count(0.0, true, Some(true)), count(1.0, true, Some(false))], [10_000, 0]);
        assert!((70..130).contains(&count(0.01, false, Some(true))));
    }
}
