//! The decoders of the versions that `kafka-protocol` lacks.

use bytes::{BufMut, Bytes};
use ottla_wire::guard::{self, Api, GuardLimits, sample};
use ottla_wire::newer::{self, Request};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use crate::fuzz::request::check_newer;

fn schemas() -> Vec<(&'static Api, i16)> {
    let newer = |api: &Api| {
        let version = api.versions().end() + 1;
        Some((guard::find_newer(api.key(), version)?, version))
    };
    guard::apis().filter_map(newer).collect()
}

#[test]
fn each_newer_version_follows_the_highest_of_the_crate() {
    let found: Vec<_> = schemas().iter().map(|(api, v)| (api.key(), *v)).collect();
    assert_eq!(
        found,
        [
            (2, 11),
            (8, 10),
            (9, 10),
            (18, 5),
            (27, 2),
            (28, 6),
            (35, 5),
            (42, 3),
            (78, 2),
            (79, 2),
            (90, 1)
        ]
    );
}

#[test]
fn markers_carry_their_transaction_versions() {
    let mut body = vec![3];
    for transaction_version in [2, 0] {
        body.put_i64(7);
        body.put_i16(3);
        body.extend([1, 2, 2, b't', 2, 0, 0, 0, 5, 0]); // committed, and partition 5 of topic "t"
        body.put_i32(9);
        body.extend([transaction_version, 1, 40, 2, 0xff, 0xff]); // with an unknown tagged field
    }
    body.push(0);
    let decoded = newer::decode(27, 2, Bytes::from(body), &GuardLimits::DEFAULT);
    let Ok(Request::WriteTxnMarkers {
        request,
        transaction_versions,
    }) = decoded
    else {
        panic!("{decoded:?}");
    };
    assert_eq!(transaction_versions, [2, 0]);
    let marker = &request.markers[1];
    assert_eq!(
        (
            marker.producer_id.0,
            marker.producer_epoch,
            marker.coordinator_epoch
        ),
        (7, 3, 9)
    );
    assert!(marker.transaction_result);
    assert_eq!(marker.topics[0].name.as_str(), "t");
    assert_eq!(marker.topics[0].partition_indexes, [5]);
}

proptest! {
    #[test]
    fn samples_decode_and_damaged_ones_never_panic(mut state: u64, damage: Vec<(Index, u8)>) {
        let mut random = || {
            state = state.wrapping_mul(6364136223846793005).wrapping_add(1);
            state >> 33
        };
        for (api, version) in schemas() {
            let mut body = sample::body(api, version, 3, &mut random);
            prop_assert!(check_newer(api.key(), version, &body));
            for (at, byte) in damage.iter().take(4) {
                *at.get_mut(&mut body) = *byte;
                check_newer(api.key(), version, &body);
                check_newer(api.key(), version, &body[..at.index(body.len())]);
            }
        }
    }

    #[test]
    fn noise_never_panics((api, version) in select(schemas()), body in vec(any::<u8>(), 0..64)) {
        check_newer(api.key(), version, &body);
    }
}
