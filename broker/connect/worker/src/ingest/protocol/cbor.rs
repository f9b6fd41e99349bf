//! The Kinesis and Firehose APIs in CBOR (RFC 8949), which the AWS SDKs for Java send by default.

use std::borrow::Cow;
use std::convert::Infallible;

use minicbor::data::Type;
use minicbor::decode::Error;
use minicbor::{Decoder, Encoder};
use serde_json::Value;

use super::AtMost;
use super::request::{Data, Item, RECORDS_MAX, Request};

/// Of a field that is skipped.
const DEPTH_MAX: usize = 16;

/// A request, with its own `Data` and `PartitionKey` as an item if it has them.
pub(super) fn parse(body: &[u8]) -> Result<(Request<'_>, Option<Item<'_>>), Error> {
    let (mut decoder, mut request) = (Decoder::new(body), Request::default());
    let own = item(&mut decoder, |name, decoder| {
        match name {
            "StreamName" => request.stream_name = Some(text(decoder)?),
            "StreamARN" => request.stream_arn = Some(text(decoder)?),
            "DeliveryStreamName" => request.delivery_stream_name = Some(text(decoder)?),
            "DryRun" => request.dry_run = Some(decoder.bool()?),
            "Record" => request.record = Some(record(decoder)?),
            "Records" => request.records = Some(AtMost(records(decoder)?)),
            _ => skip(decoder, 0)?,
        }
        Ok(())
    })?;
    match decoder.position() == body.len() {
        true => Ok((request, own)),
        false => Err(Error::message("trailing bytes").at(decoder.position())),
    }
}

fn records<'a>(decoder: &mut Decoder<'a>) -> Result<Vec<Item<'a>>, Error> {
    let (length, mut items) = (decoder.array()?, Vec::new());
    each(decoder, length, |decoder| {
        if items.len() == RECORDS_MAX {
            return Err(Error::message(format!("more than {RECORDS_MAX} records")));
        }
        items.push(record(decoder)?);
        Ok(())
    })?;
    Ok(items)
}

fn record<'a>(decoder: &mut Decoder<'a>) -> Result<Item<'a>, Error> {
    let found = item(decoder, |_, decoder| skip(decoder, 0))?;
    found.ok_or_else(|| Error::message("a record has no Data").at(decoder.position()))
}

/// Reads a map. `other` reads the fields that an item does not have. A null field counts as absent.
fn item<'a>(
    decoder: &mut Decoder<'a>,
    mut other: impl FnMut(&str, &mut Decoder<'a>) -> Result<(), Error>,
) -> Result<Option<Item<'a>>, Error> {
    let (length, mut data, mut partition_key) = (decoder.map()?, None, None);
    each(decoder, length, |decoder| {
        let name = text(decoder)?;
        match name.as_str() {
            _ if decoder.datatype()? == Type::Null => decoder.null()?,
            "Data" => data = Some(Data::Binary(bytes(decoder)?)),
            "PartitionKey" => partition_key = Some(text(decoder)?),
            name => other(name, decoder)?,
        }
        Ok(())
    })?;
    Ok(data.map(|data| Item {
        data,
        partition_key,
    }))
}

/// Reads the members of an array or a map. Without a length, they end with a break.
fn each<'a>(
    decoder: &mut Decoder<'a>,
    length: Option<u64>,
    mut read: impl FnMut(&mut Decoder<'a>) -> Result<(), Error>,
) -> Result<(), Error> {
    if let Some(length) = length {
        return (0..length).try_for_each(|_| read(decoder));
    }
    while decoder.datatype()? != Type::Break {
        read(decoder)?;
    }
    decoder.set_position(decoder.position() + 1);
    Ok(())
}

fn text(decoder: &mut Decoder<'_>) -> Result<String, Error> {
    decoder.str_iter()?.collect()
}

fn bytes<'a>(decoder: &mut Decoder<'a>) -> Result<Cow<'a, [u8]>, Error> {
    if decoder.datatype()? == Type::Bytes {
        return decoder.bytes().map(Cow::Borrowed);
    }
    let mut joined = Vec::new();
    for chunk in decoder.bytes_iter()? {
        joined.extend_from_slice(chunk?);
    }
    Ok(joined.into())
}

/// The decoder's own `skip` takes memory for each level of nesting.
fn skip(decoder: &mut Decoder<'_>, depth: usize) -> Result<(), Error> {
    if depth > DEPTH_MAX {
        return Err(Error::message("a field is nested too deeply").at(decoder.position()));
    }
    let inner = |decoder: &mut Decoder<'_>| skip(decoder, depth + 1);
    match decoder.datatype()? {
        Type::Array | Type::ArrayIndef => {
            let length = decoder.array()?;
            each(decoder, length, inner)
        }
        Type::Map | Type::MapIndef => {
            let length = decoder.map()?;
            each(decoder, length, |d| inner(d).and_then(|()| inner(d)))
        }
        Type::Tag => decoder.tag().and_then(|_| inner(decoder)),
        Type::Break => Err(Error::type_mismatch(Type::Break).at(decoder.position())),
        _ => decoder.skip(),
    }
}

/// A response. Its numbers are counts.
pub fn encode(value: &Value) -> Vec<u8> {
    let mut encoder = Encoder::new(Vec::new());
    write(&mut encoder, value).expect("a vector takes every write");
    encoder.into_writer()
}

fn write(
    encoder: &mut Encoder<Vec<u8>>,
    value: &Value,
) -> Result<(), minicbor::encode::Error<Infallible>> {
    match value {
        Value::Null => encoder.null()?.ok(),
        Value::Bool(flag) => encoder.bool(*flag)?.ok(),
        Value::Number(count) => encoder.u64(count.as_u64().expect("a count"))?.ok(),
        Value::String(text) => encoder.str(text)?.ok(),
        Value::Array(items) => {
            encoder.array(items.len() as u64)?;
            items.iter().try_for_each(|item| write(encoder, item))
        }
        Value::Object(members) => {
            encoder.map(members.len() as u64)?;
            let mut members = members.iter();
            members.try_for_each(|(name, member)| write(encoder.str(name)?, member))
        }
    }
}
