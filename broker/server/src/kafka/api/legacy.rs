//! Requests of a version below the handler's: those that Kafka 3.9 serves and Kafka 4 does not.
//!
//! `ottla_wire::legacy` converts the request before it is handled or forwarded, so neither a handler nor the controller,
//! which may run an older release, sees a legacy version. Like decoding, the conversion waits for the request's turn: a
//! queued request holds only its original frame, which the request quota covers.

use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use ottla_wire::guard::RequestHeader;
use ottla_wire::legacy::{self, Support};

use super::{Api, Malformed, Pending, Reply, RequestContext, answer_in_room, unsupported};
use crate::kafka::services::Services;

impl Api {
    /// The legacy versions that are served, in ascending order.
    pub fn converted_versions(&self) -> impl Iterator<Item = i16> {
        let support = |version| legacy::support(self.key, version);
        (0..self.served_from).filter(move |version| support(*version) == Some(Support::Converted))
    }

    /// Counts the requests of one of [`Api::converted_versions`].
    pub fn deprecated_requests(&self, version: i16) -> metrics::Counter {
        let version = version.to_string();
        metrics::counter!("ottla_deprecated_requests_total", "request" => self.name, "version" => version)
    }
}

pub(super) fn start(
    services: Arc<Services>,
    context: RequestContext,
    frame: Bytes,
    header: &RequestHeader<'_>,
) -> Pending {
    let api = context.api;
    if api.converted_versions().any(|v| v == context.version) {
        api.deprecated_requests(context.version).increment(1);
        Pending::holding(api, convert(services, context, frame))
    } else {
        unsupported::report("rejecting a request", &context.peer, header, Some(api));
        Pending::holding(api, reject(services, frame))
    }
}

async fn convert(
    services: Arc<Services>,
    mut context: RequestContext,
    frame: Bytes,
) -> Result<Reply, Malformed> {
    let request = legacy::upgrade(&frame, &services.guard_limits).map_err(Malformed::guard)?;
    drop(frame);
    context.version = request.version;
    let mut reply = answer_in_room(services, context, request.frame, request.body).await?;
    // Only Fetch has several segments. The converted response is no larger, so the reply's quota still covers it.
    let [response] = &mut reply.segments[..] else {
        unreachable!("a response has one segment");
    };
    let converted = request.downgrade.response(std::mem::take(response));
    *response = converted.map_err(|error| Malformed::Encode(error.to_string()))?;
    Ok(reply)
}

async fn reject(services: Arc<Services>, frame: Bytes) -> Result<Reply, Malformed> {
    let response = legacy::reject(&frame, &services.guard_limits).map_err(Malformed::guard)?;
    let unanswered = Malformed::Unanswered(ResponseError::UnsupportedVersion.code());
    let mut reply = Reply::segments(vec![response.ok_or(unanswered)?], None);
    reply.charge(&services.fetch_room, false).await?;
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use ottla_wire::guard;

    use super::super::APIS;
    use super::*;

    #[test]
    fn legacy_versions_are_exactly_those_below_the_handlers() {
        for api in &APIS {
            let key = api.key;
            for version in api.advertised.0..=api.advertised.1 {
                let is_legacy = legacy::support(key, version).is_some();
                assert_eq!(is_legacy, !api.serves(version), "{} v{version}", api.name);
            }
            let converted_to = *guard::find(key).unwrap().versions().start();
            assert_eq!(converted_to, api.served_from, "{}", api.name);
        }
    }
}
