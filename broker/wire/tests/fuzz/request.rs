//! A frame from a client: header, guard, and the decoder behind it. Nothing may panic, and decoding
//! may take memory only in proportion to the body.
//!
//! The input's first byte chooses what it is: a frame as it stands, or numbers for a random request
//! and for the damage that is done to it.

use bytes::Bytes;
use ottla_wire::guard::{self, GuardLimits, sample};
use ottla_wire::{legacy, newer};

use crate::common::{self, allocator::allocated};

/// Those of the broker.
const LIMITS: GuardLimits = GuardLimits::DEFAULT;

pub fn check(data: &[u8]) {
    let Some((&form, data)) = data.split_first() else {
        return;
    };
    if form % 2 == 0 {
        let Ok(header) = guard::header(data) else {
            return;
        };
        let body = &data[header.size_bytes..];
        decode_if_passed(header.api_key, header.api_version, body);
        check_newer(header.api_key, header.api_version, body);
        super::legacy::check(data);
    } else {
        damaged_sample(data);
    }
}

fn damaged_sample(data: &[u8]) {
    let [api, version, damage_at, damage, numbers @ ..] = data else {
        return;
    };
    let apis: Vec<_> = guard::apis().collect();
    let api = apis[usize::from(*api) % apis.len()];
    let legacy = (0..*api.versions().start()).filter(|v| legacy::support(api.key(), *v).is_some());
    let versions: Vec<i16> = api.versions().chain(legacy).collect();
    let version = versions[usize::from(*version) % versions.len()];
    let mut numbers = numbers.iter().cycle();
    let mut state = 0u64;
    let mut random = || {
        let input = numbers.next().copied().unwrap_or(0);
        state = state.wrapping_mul(31).wrapping_add(u64::from(input) + 1);
        state >> 3
    };
    let mut body = sample::body(api, version, 3, &mut random);
    let newer_version = api.versions().end() + 1;
    if let Some(newer) = guard::find_newer(api.key(), newer_version) {
        let mut body = sample::body(newer, newer_version, 3, &mut random);
        assert!(check_newer(api.key(), newer_version, &body));
        let at = usize::from(*damage_at) % body.len();
        body[at] = *damage;
        check_newer(api.key(), newer_version, &body);
    }
    let frame = |body: &[u8]| super::legacy::frame(api.key(), version, body);
    if api.versions().contains(&version) {
        let checked = guard::check(api.key(), version, &body, &LIMITS);
        assert_eq!(checked, Ok(body.len()));
    } else {
        assert!(super::legacy::check(&frame(&body)));
    }
    if !body.is_empty() {
        let at = usize::from(*damage_at) % body.len();
        body[at] = *damage;
    }
    decode_if_passed(api.key(), version, &body);
    super::legacy::check(&frame(&body));
}

/// Returns whether the body is a valid request of a version that `kafka-protocol` lacks.
pub fn check_newer(key: i16, version: i16, body: &[u8]) -> bool {
    let bytes = Bytes::copy_from_slice(body);
    let (decoded, used) = allocated(|| match (key, version) {
        (18, 5) => newer::api_versions(bytes, &LIMITS).map(drop),
        (28, 6) => newer::txn_offset_commit(bytes, &LIMITS).map(drop),
        (42, 3) => newer::delete_groups(bytes, &LIMITS).map(drop),
        _ => newer::decode(key, version, bytes, &LIMITS).map(drop),
    });
    assert!(
        used <= 4096 + 512 * body.len(),
        "{used} bytes for {}",
        body.len()
    );
    decoded.is_ok()
}

fn decode_if_passed(key: i16, version: i16, body: &[u8]) {
    let Ok(taken) = guard::check(key, version, body, &LIMITS) else {
        return;
    };
    let bytes = Bytes::copy_from_slice(body);
    let (decoded, used) = allocated(|| common::decode(key, version, bytes.clone()));
    assert!(
        used <= 4096 + 512 * body.len(),
        "{used} bytes for {}",
        body.len()
    );
    if decoded.is_ok() {
        let Ok(decoded) = common::round_trip(key, version, bytes) else {
            panic!("decodes once and not twice");
        };
        assert_eq!(body.len() - decoded.left_bytes, taken);
        if let Ok(again) = decoded.again {
            let checked = guard::check(key, version, &again, &LIMITS);
            assert_eq!(checked, Ok(again.len()));
        }
    }
}
