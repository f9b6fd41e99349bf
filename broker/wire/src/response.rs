//! The parts that the hand-written encoders of flexible responses (KIP-482) have in common.

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;

use crate::fetch::Encoder;

pub(crate) fn begin(correlation_id: i32, throttle_time_ms: i32) -> Encoder {
    let mut out = Encoder::flexible(correlation_id);
    out.int32(throttle_time_ms);
    out
}

pub(crate) fn text(out: &mut Encoder, text: Option<&StrBytes>) {
    match text {
        Some(text) => {
            out.count(text.len());
            out.fixed.extend_from_slice(text.as_bytes());
        }
        None => out.fixed.push(0),
    }
}

/// An array of structs without tagged fields.
pub(crate) fn structs<T>(
    out: &mut Encoder,
    elements: &[T],
    mut fields: impl FnMut(&mut Encoder, &T),
) {
    out.count(elements.len());
    for element in elements {
        fields(out, element);
        out.no_tagged_fields();
    }
}

pub(crate) fn finish(mut out: Encoder) -> Vec<Bytes> {
    out.no_tagged_fields();
    out.finish().segments
}
