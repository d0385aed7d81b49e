//! W3C trace context of one session attempt, from client through broker to connector and application.

use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt as _, TraceFlags, TraceId, TraceState};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

/// The `traceparent` of a span: OpenTelemetry's if it is set up, otherwise a random one that is not sampled.
pub fn traceparent(span: &Span) -> String {
    let context = span.context();
    let span_context = context.span().span_context().clone();
    if span_context.is_valid() {
        let flags = span_context.trace_flags().to_u8();
        return format!("00-{}-{}-{flags:02x}", span_context.trace_id(), span_context.span_id());
    }
    format!("00-{:032x}-{:016x}-00", rand::random::<u128>().max(1), rand::random::<u64>().max(1))
}

/// Makes `span` a child of the span that a peer named. A malformed `traceparent` is ignored.
pub fn follow(span: &Span, traceparent: &str) {
    if let Some(context) = parse(traceparent) {
        let parent = opentelemetry::Context::new().with_remote_span_context(context);
        // Fails if OpenTelemetry is not set up; the ID is then only in the log line.
        let _ = span.set_parent(parent);
    }
}

/// **Source** W3C Trace Context, section 3.2.
fn parse(traceparent: &str) -> Option<SpanContext> {
    let mut parts = traceparent.split('-');
    let (version, trace, span, flags) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
    if version != "00" || parts.next().is_some() || trace.len() != 32 || span.len() != 16 || flags.len() != 2 {
        return None;
    }
    let context = SpanContext::new(
        TraceId::from_hex(trace).ok()?,
        SpanId::from_hex(span).ok()?,
        TraceFlags::new(u8::from_str_radix(flags, 16).ok()?),
        true,
        TraceState::default(),
    );
    context.is_valid().then_some(context)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_generated_traceparent_parses() {
        let text = traceparent(&Span::none());
        assert_eq!(text.len(), 55);
        assert!(parse(&text).is_some(), "{text}");
    }

    #[test]
    fn malformed_traceparents_are_ignored() {
        let zero = format!("00-{:032x}-{:016x}-00", 0, 1);
        for text in ["", "00", "00-1-2-3", &zero, "01-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01", "ü-ü-ü-ü"]
        {
            assert!(parse(text).is_none(), "{text}");
        }
    }
}
