//! The bridge from `tracing` to the recorder.
//!
//! It records every event of our own crates at debug level and above. The log's filter does not
//! apply, because nobody knows in advance which events an incident will need.

use tracing::field::{Field as TracingField, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{Filtered, LevelFilter, filter_fn};
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

use crate::encode::{Field, PayloadEncoder};
use crate::limits::MAX_SPAN_FIELDS_BYTES;
use crate::recorder::Recorder;

const LOG_EVENT_RECORD_KIND: &str = "log";
const RECORDED_TARGET_PREFIX: &str = "tierce";

/// Writes each `tracing` event to the flight recorder, together with the fields of its enclosing
/// spans.
#[derive(Debug)]
pub struct RecorderLayer {
    recorder: &'static Recorder,
}

/// A span's fields are encoded once, when they are set, and then copied into the record of each
/// event inside the span.
struct EncodedSpanFields(Vec<u8>);

impl RecorderLayer {
    /// A layer that records into `recorder`, limited to our own crates and to debug and above.
    pub fn new_filtered<S>(
        recorder: &'static Recorder,
    ) -> Filtered<Self, impl tracing_subscriber::layer::Filter<S>, S>
    where
        S: Subscriber + for<'s> LookupSpan<'s>,
    {
        let is_recorded = |m: &Metadata<'_>| {
            *m.level() <= Level::DEBUG && m.target().starts_with(RECORDED_TARGET_PREFIX)
        };
        Self { recorder }
            .with_filter(filter_fn(is_recorded).with_max_level_hint(LevelFilter::DEBUG))
    }
}

impl<S: Subscriber + for<'s> LookupSpan<'s>> Layer<S> for RecorderLayer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, ctx: Context<'_, S>) {
        let Some(span) = ctx.span(id) else { return };
        let fields = encode_span(span.name(), |v| attributes.record(v));
        span.extensions_mut().replace(EncodedSpanFields(fields));
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, ctx: Context<'_, S>) {
        let Some(span) = ctx.span(id) else { return };
        let added = encode_span(span.name(), |v| values.record(v));
        if let Some(EncodedSpanFields(fields)) = span.extensions_mut().get_mut()
            && fields.len() + added.len() <= MAX_SPAN_FIELDS_BYTES
        {
            fields.extend_from_slice(&added);
        }
    }

    fn on_event(&self, event: &Event<'_>, ctx: Context<'_, S>) {
        self.recorder.record_with_encoder(LOG_EVENT_RECORD_KIND, |encoder| {
            let metadata = event.metadata();
            encoder.put_field("level", metadata.level().as_str().into());
            encoder.put_field("target", metadata.target().into());
            event.record(&mut FieldVisitor { encoder, key_prefix: "" });
            let mut is_innermost = true;
            for span in ctx.event_scope(event).into_iter().flatten() {
                if is_innermost {
                    encoder.put_field("span", span.name().into());
                    is_innermost = false;
                }
                if let Some(EncodedSpanFields(fields)) = span.extensions().get() {
                    encoder.put_encoded_fields(fields);
                }
            }
        });
    }
}

fn encode_span(name: &str, record: impl FnOnce(&mut dyn Visit)) -> Vec<u8> {
    let mut buffer = [0; MAX_SPAN_FIELDS_BYTES];
    let mut encoder = PayloadEncoder::fields_only(&mut buffer);
    record(&mut FieldVisitor { encoder: &mut encoder, key_prefix: name });
    let (len, _) = encoder.finish();
    buffer[..len].to_vec()
}

struct FieldVisitor<'e, 'b> {
    encoder: &'e mut PayloadEncoder<'b>,
    key_prefix: &'e str,
}

impl FieldVisitor<'_, '_> {
    fn encode_field(&mut self, field: &TracingField, value: Field<'_>) {
        self.encoder.put_scoped_field(self.key_prefix, field.name(), value);
    }
}

impl Visit for FieldVisitor<'_, '_> {
    fn record_f64(&mut self, field: &TracingField, value: f64) {
        self.encode_field(field, value.into());
    }
    fn record_i64(&mut self, field: &TracingField, value: i64) {
        self.encode_field(field, value.into());
    }
    fn record_u64(&mut self, field: &TracingField, value: u64) {
        self.encode_field(field, value.into());
    }
    fn record_bool(&mut self, field: &TracingField, value: bool) {
        self.encode_field(field, value.into());
    }
    fn record_str(&mut self, field: &TracingField, value: &str) {
        self.encode_field(field, value.into());
    }
    fn record_error(&mut self, field: &TracingField, value: &(dyn std::error::Error + 'static)) {
        self.encode_field(field, Field::Display(&value));
    }
    fn record_debug(&mut self, field: &TracingField, value: &dyn std::fmt::Debug) {
        self.encode_field(field, Field::Debug(&value));
    }
}
