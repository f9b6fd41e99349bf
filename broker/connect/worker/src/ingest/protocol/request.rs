//! A request to the Kinesis or Firehose API, in either encoding.

use std::borrow::Cow;

use serde::Deserialize;

use super::AtMost;

pub const RECORDS_MAX: usize = 500;

/// The fields of all four operations.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Request<'a> {
    pub stream_name: Option<String>,
    #[serde(rename = "StreamARN")]
    pub stream_arn: Option<String>,
    pub delivery_stream_name: Option<String>,
    pub dry_run: Option<bool>,
    #[serde(borrow)]
    pub records: Option<AtMost<Item<'a>, RECORDS_MAX>>,
    #[serde(borrow)]
    pub record: Option<Item<'a>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Item<'a> {
    #[serde(borrow)]
    pub data: Data<'a>,
    pub partition_key: Option<String>,
}

#[derive(Deserialize)]
#[serde(from = "Text<'a>", bound = "'de: 'a")]
pub(super) enum Data<'a> {
    Base64(Cow<'a, str>),
    Binary(Cow<'a, [u8]>),
}

#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'a> From<Text<'a>> for Data<'a> {
    fn from(text: Text<'a>) -> Data<'a> {
        Data::Base64(text.0)
    }
}
