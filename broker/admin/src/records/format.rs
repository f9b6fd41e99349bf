//! Keys and values that are not text and name no schema, such as those of Kafka's `LongSerializer`.

use std::str::FromStr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::exact;

/// How the bytes of a key or a value correspond to text. Numbers are big-endian.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DataFormat {
    /// With a schema if there is one, and otherwise as `Text`.
    #[default]
    Auto,
    /// The bytes as they are.
    Text,
    Hex,
    Base64,
    Int16,
    Int32,
    Int64,
    Float32,
    Float64,
}

impl DataFormat {
    pub const ALL: &[DataFormat] = &[
        Self::Auto,
        Self::Text,
        Self::Hex,
        Self::Base64,
        Self::Int16,
        Self::Int32,
        Self::Int64,
        Self::Float32,
        Self::Float64,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Text => "text",
            Self::Hex => "hex",
            Self::Base64 => "base64",
            Self::Int16 => "int16",
            Self::Int32 => "int32",
            Self::Int64 => "int64",
            Self::Float32 => "float32",
            Self::Float64 => "float64",
        }
    }

    pub(super) fn is_number(self) -> bool {
        !matches!(self, Self::Auto | Self::Text | Self::Hex | Self::Base64)
    }

    pub(super) fn decode(self, bytes: &Bytes) -> Result<Bytes, String> {
        let text = match self {
            Self::Auto | Self::Text => return Ok(bytes.clone()),
            Self::Hex => ottla_connect::audit::hex(bytes),
            Self::Base64 => BASE64_STANDARD.encode(bytes),
            Self::Int16 => i16::from_be_bytes(sized(bytes)?).to_string(),
            Self::Int32 => i32::from_be_bytes(sized(bytes)?).to_string(),
            Self::Int64 => i64::from_be_bytes(sized(bytes)?).to_string(),
            Self::Float32 => ottla_connect::data::java_f32(f32::from_be_bytes(sized(bytes)?)),
            Self::Float64 => ottla_connect::data::java_f64(f64::from_be_bytes(sized(bytes)?)),
        };
        Ok(text.into())
    }

    pub(super) fn encode(self, input: Bytes) -> Result<Bytes, String> {
        if matches!(self, Self::Auto | Self::Text) {
            return Ok(input);
        }
        let text = String::from_utf8_lossy(&input);
        let text = text.trim();
        let unspaced = || String::from_iter(text.split_whitespace());
        let bytes = match self {
            Self::Auto | Self::Text => unreachable!("these are returned above"),
            Self::Hex => from_hex(&unspaced()).ok_or("expected pairs of hexadecimal digits")?,
            Self::Base64 => exact::base64(&unspaced())?,
            Self::Int16 => integer::<i16>(text)?.to_be_bytes().to_vec(),
            Self::Int32 => integer::<i32>(text)?.to_be_bytes().to_vec(),
            Self::Int64 => integer::<i64>(text)?.to_be_bytes().to_vec(),
            Self::Float32 => exact::float::<f32>(text)?.to_be_bytes().to_vec(),
            Self::Float64 => exact::float::<f64>(text)?.to_be_bytes().to_vec(),
        };
        Ok(bytes.into())
    }
}

fn sized<const N: usize>(bytes: &[u8]) -> Result<[u8; N], String> {
    <[u8; N]>::try_from(bytes).map_err(|_| format!("it has {} bytes, not {N}", bytes.len()))
}

fn integer<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| {
        format!(
            "expected a whole number that fits {} bits",
            8 * size_of::<T>()
        )
    })
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let pairs = text.as_bytes().chunks(2);
    pairs
        .map(|pair| Some((digit(pair.first()?)? * 16 + digit(pair.get(1)?)?) as u8))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_have_the_bytes_of_kafkas_serializers() {
        for (format, text, bytes) in [
            (DataFormat::Text, " a ", &b" a "[..]),
            (DataFormat::Hex, "00ff", b"\0\xff"),
            (DataFormat::Base64, "AP8=", b"\0\xff"),
            (DataFormat::Int16, "-2", b"\xff\xfe"),
            (DataFormat::Int32, "258", b"\0\0\x01\x02"),
            (
                DataFormat::Int64,
                "9007199254740993",
                b"\0\x20\0\0\0\0\0\x01",
            ),
            (DataFormat::Float32, "0.1", b"\x3d\xcc\xcc\xcd"),
            (DataFormat::Float32, "-Infinity", b"\xff\x80\0\0"),
            (DataFormat::Float64, "-2.5", b"\xc0\x04\0\0\0\0\0\0"),
        ] {
            let (text, bytes) = (Bytes::from(text), Bytes::from_static(bytes));
            assert_eq!(format.encode(text.clone()), Ok(bytes.clone()));
            assert_eq!(format.decode(&bytes), Ok(text));
        }
    }

    #[test]
    fn a_value_is_refused_rather_than_rounded_or_shortened() {
        for (format, text, cause) in [
            (DataFormat::Int16, "32768", "fits 16 bits"),
            (DataFormat::Int32, "1.5", "a whole number"),
            (DataFormat::Float32, "16777217", "would round"),
            (DataFormat::Float32, "1e39", "would round"),
            (DataFormat::Float32, "1e-46", "would round"),
            (DataFormat::Float64, "9007199254740993", "would round"),
            (DataFormat::Hex, "00f", "pairs of hexadecimal digits"),
            (DataFormat::Hex, "+f", "pairs of hexadecimal digits"),
            (DataFormat::Base64, "A", "not Base64"),
        ] {
            let error = format.encode(Bytes::from(text)).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
        let error = DataFormat::Int32.decode(&Bytes::from("12345")).unwrap_err();
        assert_eq!(error, "it has 5 bytes, not 4");
    }
}
