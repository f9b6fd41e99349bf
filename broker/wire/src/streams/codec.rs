//! The flexible encoding (KIP-482) of messages that are declared with [`structs!`]. Tagged fields are skipped.
//!
//! Nothing is reserved for an announced length, so memory grows only with the bytes that are read.

use anyhow::{Context, Result, ensure};

use crate::varint::{put_unsigned, read_unsigned};

pub(super) trait Field: Sized {
    /// A nullable struct has a byte of its own before it. A null string or array has the length 0.
    const IS_STRUCT: bool = false;

    fn read(input: &mut &[u8], version: i16) -> Result<Self>;
    fn write(&self, out: &mut Vec<u8>, version: i16);
}

fn take<'a>(input: &mut &'a [u8], size: usize) -> Result<&'a [u8]> {
    let (front, rest) = input
        .split_at_checked(size)
        .context("the message is truncated")?;
    *input = rest;
    Ok(front)
}

fn varint(input: &mut &[u8]) -> Result<usize> {
    Ok(read_unsigned(input).context("a length is malformed")? as usize)
}

fn length(input: &mut &[u8]) -> Result<usize> {
    varint(input)?
        .checked_sub(1)
        .context("a field must not be null")
}

pub(super) fn skip_tagged_fields(input: &mut &[u8]) -> Result<()> {
    for _ in 0..varint(input)? {
        let (_tag, size) = (varint(input)?, varint(input)?);
        take(input, size)?;
    }
    Ok(())
}

macro_rules! numbers {
    ($($type:ty),*) => {$(
        impl Field for $type {
            fn read(input: &mut &[u8], _: i16) -> Result<Self> {
                Ok(Self::from_be_bytes(take(input, size_of::<Self>())?.try_into()?))
            }

            fn write(&self, out: &mut Vec<u8>, _: i16) {
                out.extend_from_slice(&self.to_be_bytes());
            }
        }
    )*};
}

numbers!(i8, i16, u16, i32, i64, u128);

impl Field for bool {
    fn read(input: &mut &[u8], version: i16) -> Result<Self> {
        Ok(i8::read(input, version)? != 0)
    }

    fn write(&self, out: &mut Vec<u8>, _: i16) {
        out.push(u8::from(*self));
    }
}

impl Field for String {
    fn read(input: &mut &[u8], _: i16) -> Result<Self> {
        let size = length(input)?;
        Ok(str::from_utf8(take(input, size)?)?.to_owned())
    }

    fn write(&self, out: &mut Vec<u8>, _: i16) {
        put_unsigned(out, self.len() as u32 + 1);
        out.extend_from_slice(self.as_bytes());
    }
}

impl<T: Field> Field for Vec<T> {
    fn read(input: &mut &[u8], version: i16) -> Result<Self> {
        (0..length(input)?)
            .map(|_| T::read(input, version))
            .collect()
    }

    fn write(&self, out: &mut Vec<u8>, version: i16) {
        put_unsigned(out, self.len() as u32 + 1);
        self.iter().for_each(|element| element.write(out, version));
    }
}

impl<T: Field> Field for Option<T> {
    fn read(input: &mut &[u8], version: i16) -> Result<Self> {
        let is_null = match T::IS_STRUCT {
            true => i8::read(input, version)? < 0,
            false => {
                let start = *input;
                let is_null = varint(input)? == 0;
                if !is_null {
                    *input = start;
                }
                is_null
            }
        };
        (!is_null).then(|| T::read(input, version)).transpose()
    }

    fn write(&self, out: &mut Vec<u8>, version: i16) {
        match (self, T::IS_STRUCT) {
            (None, true) => out.push(0xff),
            (None, false) => out.push(0),
            (Some(_), true) => out.push(1),
            (Some(_), false) => {}
        }
        self.iter().for_each(|value| value.write(out, version));
    }
}

/// A nullable struct that Ottla never sends and never asks for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Null;

impl Field for Null {
    fn read(input: &mut &[u8], version: i16) -> Result<Self> {
        ensure!(i8::read(input, version)? < 0, "a field must be null");
        Ok(Null)
    }

    fn write(&self, out: &mut Vec<u8>, _: i16) {
        out.push(0xff);
    }
}

/// Declares structs with their fields in the order of the wire. `= RANGE` restricts a field to these versions.
macro_rules! structs {
    ($($(#[$about:meta])* $name:ident { $($(#[$doc:meta])* $field:ident: $type:ty $(= $versions:expr)?,)* })*) => {$(
        $(#[$about])*
        #[derive(Debug, Clone, Default, PartialEq, Eq)]
        pub struct $name {
            $($(#[$doc])* pub $field: $type,)*
        }

        impl codec::Field for $name {
            const IS_STRUCT: bool = true;

            fn read(input: &mut &[u8], version: i16) -> anyhow::Result<Self> {
                let value = Self {
                    $($field: match true $(&& ($versions).contains(&version))? {
                        true => codec::Field::read(input, version)?,
                        false => Default::default(),
                    },)*
                };
                codec::skip_tagged_fields(input)?;
                Ok(value)
            }

            fn write(&self, out: &mut Vec<u8>, version: i16) {
                $(if true $(&& ($versions).contains(&version))? {
                    codec::Field::write(&self.$field, out, version);
                })*
                out.push(0);
            }
        }
    )*};
}

/// Gives messages the traits of `kafka-protocol`.
macro_rules! messages {
    ($($name:ident, $header_version:literal;)*) => {$(
        impl Message for $name {
            const VERSIONS: VersionRange = VersionRange { min: 0, max: 1 };
            const DEPRECATED_VERSIONS: Option<VersionRange> = None;
        }

        impl HeaderVersion for $name {
            fn header_version(_: i16) -> i16 {
                $header_version
            }
        }

        impl Encodable for $name {
            fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> anyhow::Result<()> {
                buf.put_slice(&codec::encode(self, version));
                Ok(())
            }

            fn compute_size(&self, version: i16) -> anyhow::Result<usize> {
                Ok(codec::encode(self, version).len())
            }
        }

        impl Decodable for $name {
            fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> anyhow::Result<Self> {
                let bytes = buf.peek_bytes(0..buf.remaining());
                let mut input = &bytes[..];
                let message = codec::Field::read(&mut input, version)?;
                buf.advance(bytes.len() - input.len());
                Ok(message)
            }
        }
    )*};
}

pub(super) fn encode(message: &impl Field, version: i16) -> Vec<u8> {
    let mut out = Vec::new();
    message.write(&mut out, version);
    out
}
