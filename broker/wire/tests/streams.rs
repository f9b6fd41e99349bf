//! The codec of streams groups against the guard's schemas, which are written separately from Kafka's definitions.

use bytes::Bytes;
use kafka_protocol::protocol::{Decodable, Encodable};
use ottla_wire::guard::{self, GuardLimits, sample};
use ottla_wire::streams::*;
use proptest::prelude::*;

use crate::common::allocator::allocated;

fn encoded(message: &impl Encodable, version: i16) -> Vec<u8> {
    let mut out = Vec::new();
    message.encode(&mut out, version).unwrap();
    out
}

#[test]
fn a_heartbeat_response_has_the_fields_of_its_version() {
    let response = StreamsGroupHeartbeatResponse {
        member_id: "m".into(),
        member_epoch: 2,
        acceptable_recovery_lag_legacy: 3,
        task_offset_interval_ms: 4,
        acceptable_recovery_lag: 5,
        status: Some(Vec::new()),
        endpoint_information_epoch: 6,
        ..Default::default()
    };
    let start = b"\0\0\0\0\0\0\0\x02m\0\0\0\x02\0\0\0\0";
    let v0 = b"\0\0\0\x03\0\0\0\x04\x01\0\0\0\0\0\0\x06\0\0";
    let v1 = b"\0\0\0\x04\0\0\0\0\0\0\0\x05\x01\0\0\0\0\0\0\0\x06\0\0";
    assert_eq!(encoded(&response, 0), [&start[..], v0].concat());
    assert_eq!(encoded(&response, 1), [&start[..], v1].concat());
}

proptest! {
    #[test]
    fn a_described_group_is_read_whole_and_written_again(numbers in prop::collection::vec(any::<u64>(), 97)) {
        let mut numbers = numbers.into_iter().cycle();
        let schema = guard::find_response(89).unwrap();
        let mut body = Bytes::from(sample::body(schema, 0, 2, &mut || numbers.next().unwrap()));
        let response = StreamsGroupDescribeResponse::decode(&mut body, 0).unwrap();
        prop_assert!(body.is_empty());
        let frame = Bytes::from([vec![0; 5], encoded(&response, 0)].concat());
        prop_assert_eq!(guard::check_response(89, 0, &frame, &GuardLimits::DEFAULT), Ok(frame.len()));
        prop_assert_eq!(StreamsGroupDescribeResponse::decode(&mut frame.slice(5..), 0).unwrap(), response);
    }
}

#[test]
fn an_announced_length_reserves_nothing_without_the_guard() {
    let mut body = Bytes::from_static(&[0xff, 0xff, 0xff, 0xff, 0x07, 1, 1]);
    let (decoded, used) = allocated(|| StreamsGroupDescribeRequest::decode(&mut body, 0).is_ok());
    assert!(!decoded && used < 1 << 20, "{used} bytes");
}
