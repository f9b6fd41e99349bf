//! A mutated payload gives an error or a value that fits its schema and that sinks can write.

use std::sync::Arc;

use super::*;

fn mutate(rng: &mut StdRng, original: &[u8]) -> Vec<u8> {
    let mut bytes = original.to_vec();
    for _ in 0..rng.random_range(1..4) {
        let start = rng.random_range(0..=bytes.len());
        let end = bytes.len().min(start + pick(rng, &[0, 1, 1, 1, 3, 1000]));
        let replacement = match rng.random_range(0..5) {
            0 => Vec::new(),
            1 => zigzag(integer(rng)),
            2 => bytes[rng.random_range(0..=start)..end].to_vec(),
            3 => pick(rng, &["null", "[]", "{}", "\"\"", "-", "e999", ".5", "0"])
                .as_bytes()
                .to_vec(),
            _ => bytes[start..end]
                .iter()
                .map(|byte| byte ^ (1 << rng.random_range(0..8u32)))
                .collect(),
        };
        bytes.splice(start..end, replacement);
    }
    bytes
}

fn fuzz(format: Format, case: impl Fn(&mut StdRng) -> (String, Vec<u8>)) {
    let (mut accepted, mut rejected) = (0, 0);
    for mut rng in seeds(100) {
        let (schema, payload) = case(&mut rng);
        let decoder = decoder(format, schema, protobuf_differential::KEYS);
        let schema = decode(&decoder, &payload).unwrap().schema;
        let encoder = Encoder::new(schema.as_ref(), &Options::default()).unwrap();
        for _ in 0..200 {
            let Ok(data) = decode(&decoder, &mutate(&mut rng, &payload)) else {
                rejected += 1;
                continue;
            };
            accepted += 1;
            serde_json::from_str::<serde::de::IgnoredAny>(&text(&data)).unwrap();
            // Mutated message indexes can select another type.
            if data.schema.as_ref().map(Arc::as_ptr) != schema.as_ref().map(Arc::as_ptr) {
                continue;
            }
            let encode = |value: &_| encoder.encode(value, &mut Vec::new());
            // Avro's types in milliseconds cannot hold all of Protobuf's times.
            let in_millis = |_| encode(&data.value.in_millis(schema.as_deref(), &mut false));
            // In Protobuf and JSON, a decimal may have more digits than its schema's scale.
            if let Err(error) = encode(&data.value).or_else(in_millis) {
                assert!(
                    format != Format::Avro && error.message.contains("scale"),
                    "{error}"
                );
            }
        }
    }
    assert!(
        accepted > 500 && rejected > 500,
        "{accepted} and {rejected}"
    );
}

#[test]
fn avro() {
    fuzz(Format::Avro, |rng| {
        let (schema, payload) = avro_differential::random_case(rng);
        (schema.to_string(), payload)
    });
}

#[test]
fn protobuf() {
    fuzz(Format::Protobuf, |rng| {
        if rng.random_bool(0.1) {
            return (protobuf::WELL_KNOWN.into(), protobuf::well_known_payload());
        }
        let (schema, _, payload) = protobuf_differential::random_case(rng);
        (schema, payload)
    });
}

#[test]
fn json_schema() {
    let cases = json::cases();
    fuzz(Format::Json, |rng| {
        let (schema, payload, _) = pick(rng, &cases);
        (schema.to_string(), payload.as_bytes().into())
    });
}
