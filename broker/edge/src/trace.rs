//! Trace context of an attempt, as sent by the ends.

use aws_lc_rs::rand;
use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt as _, TraceFlags, TraceId, TraceState};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

/// The `traceparent` that an end sent, if it is valid; otherwise a new one.
///
/// **Source** W3C Trace Context, section 3.2.
pub(super) fn accept(traceparent: &str) -> String {
    if parts(traceparent).is_some() {
        return traceparent.to_owned();
    }
    let mut random = [0; 24];
    // If the random number generator fails, this ID is meaningless; creating the session's own ID then fails too.
    let _ = rand::fill(&mut random);
    format!("00-{}-{}-00", hex::encode(&random[..16]), hex::encode(&random[16..]))
}

/// The trace ID of an accepted `traceparent`.
pub(super) fn trace_id(traceparent: &str) -> String {
    parts(traceparent).map(|(trace, ..)| trace.to_string()).unwrap_or_default()
}

/// Makes the attempt's context the parent of a span.
pub(super) fn follow(span: &tracing::Span, traceparent: &str) {
    if let Some((trace, parent, flags)) = parts(traceparent) {
        let remote = SpanContext::new(trace, parent, flags, true, TraceState::default());
        let _ = span.set_parent(opentelemetry::Context::new().with_remote_span_context(remote));
    }
}

/// The `traceparent` to send on: that of the current span if it is recorded, otherwise the accepted one.
pub(super) fn onward(accepted: &str) -> String {
    let context = tracing::Span::current().context();
    let span = context.span().span_context().clone();
    if !span.is_valid() {
        return accepted.to_owned();
    }
    format!("00-{}-{}-{:02x}", span.trace_id(), span.span_id(), span.trace_flags().to_u8())
}

fn parts(traceparent: &str) -> Option<(TraceId, SpanId, TraceFlags)> {
    let mut fields = traceparent.split('-');
    let (version, trace, parent, flags) = (fields.next()?, fields.next()?, fields.next()?, fields.next()?);
    let well_formed =
        traceparent.len() == 55 && version == "00" && traceparent.bytes().all(|b| !b.is_ascii_uppercase());
    let (trace, parent) = (TraceId::from_hex(trace).ok()?, SpanId::from_hex(parent).ok()?);
    let fine = well_formed && trace != TraceId::INVALID && parent != SpanId::INVALID;
    fine.then_some((trace, parent, TraceFlags::new(u8::from_str_radix(flags, 16).ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_trace_context_is_replaced() {
        let sent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        assert_eq!(accept(sent), sent);
        assert_eq!(trace_id(sent), "0af7651916cd43dd8448eb211c80319c");
        for wrong in ["", "00-00000000000000000000000000000000-b7ad6b7169203331-01", "junk", &sent.to_uppercase()] {
            assert_ne!(accept(wrong), wrong);
            assert_eq!(trace_id(&accept(wrong)).len(), 32);
        }
    }
}
