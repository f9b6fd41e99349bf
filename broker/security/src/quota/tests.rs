use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const POLICY: Policy = Policy {
    initial: SECOND,
    max_credit: Duration::from_secs(10),
    max_debt: Duration::from_secs(60),
};

/// Kafka's levels, most specific first, with whether another user and another client id share the bucket.
const LEVELS: [(Name, Name, bool, bool); 8] = [
    (Name::Exact("alice"), Name::Exact("app"), false, false),
    (Name::Exact("alice"), Name::Default, false, false),
    (Name::Exact("alice"), Name::Absent, false, true),
    (Name::Default, Name::Exact("app"), false, false),
    (Name::Default, Name::Default, false, false),
    (Name::Default, Name::Absent, false, true),
    (Name::Absent, Name::Exact("app"), true, false),
    (Name::Absent, Name::Default, true, false),
];

#[test]
fn the_most_specific_level_applies() {
    for configured in 0..1u32 << LEVELS.len() {
        let mut rates = Rates::default();
        for (level, (user, client_id, ..)) in LEVELS.into_iter().enumerate() {
            // Another kind of quota at a level does not hide the levels below it.
            rates.set(user, client_id, Kind::Fetch, 100.0);
            if configured & (1 << level) != 0 {
                rates.set(user, client_id, Kind::Produce, level as f64);
            }
        }
        let found = rates.of_client(Kind::Produce, "alice", "app");
        let expected = (configured != 0).then(|| f64::from(configured.trailing_zeros()));
        assert_eq!(found.map(|quota| quota.rate), expected, "{configured:b}");
    }
}

#[test]
fn an_empty_client_id_has_only_the_quotas_of_its_user() {
    for (user, client_id, ..) in LEVELS {
        let mut rates = Rates::default();
        rates.set(user, Name::Exact(""), Kind::Produce, 2.0);
        rates.set(user, client_id, Kind::Produce, 1.0);
        let quota = |client_id| rates.of_client(Kind::Produce, "alice", client_id);
        assert_eq!(
            quota(""),
            quota("app").filter(|_| client_id == Name::Absent)
        );
    }
}

#[test]
fn a_level_decides_who_shares_a_bucket() {
    for (user, client_id, users_share, client_ids_share) in LEVELS {
        let mut rates = Rates::default();
        rates.set(user, client_id, Kind::Produce, 1.0);
        rates.set(user, client_id, Kind::Fetch, 1.0);
        let quota = |user, client_id| rates.of_client(Kind::Produce, user, client_id);
        let own = quota("alice", "app");
        assert_eq!(own == quota("bob", "app"), users_share);
        assert_eq!(own == quota("alice", "other"), client_ids_share);
        assert_ne!(own, rates.of_client(Kind::Fetch, "alice", "app"));
    }
}

#[test]
fn an_address_has_its_own_rate_or_the_default() {
    let address = |text: &str| text.parse::<IpAddr>().unwrap();
    let mut rates = Rates::default();
    rates.set_address(Some(address("192.0.2.1")), 5.0);
    assert_eq!(rates.of_address(address("192.0.2.2")), None);
    rates.set_address(None, 9.0);
    let quota = |text| rates.of_address(address(text)).unwrap();
    assert_eq!(quota("::ffff:192.0.2.1"), quota("192.0.2.1"));
    assert_eq!(quota("192.0.2.1").rate, 5.0);
    assert_eq!(quota("192.0.2.2").rate, 9.0);
    assert_ne!(quota("192.0.2.2"), quota("192.0.2.3"));
}

fn debt(buckets: &mut Buckets, (bucket, rate): (u64, f64), amount: f64, now: Instant) -> Duration {
    buckets.charge(Kind::Produce, Quota { rate, bucket }, POLICY, amount, now)
}

#[test]
fn credit_and_debt_are_bounded() {
    let (mut buckets, start) = (Buckets::new(1), Instant::now());
    let mut debt =
        |amount, seconds| debt(&mut buckets, (0, 100.0), amount, start + seconds * SECOND);
    assert_eq!(debt(100.0, 0), Duration::ZERO);
    assert_eq!(debt(300.0, 0), 3 * SECOND);
    assert_eq!(debt(-100.0, 1), SECOND);
    assert_eq!(debt(1200.0, 500), 2 * SECOND);
    assert_eq!(debt(1e9, 500), POLICY.max_debt);
    assert_eq!(debt(0.0, 560), Duration::ZERO);
}

#[test]
fn a_changed_rate_never_lengthens_the_wait() {
    let (mut buckets, now) = (Buckets::new(1), Instant::now());
    assert_eq!(debt(&mut buckets, (0, 100.0), 900.0, now), 8 * SECOND);
    assert_eq!(debt(&mut buckets, (0, 400.0), 0.0, now), 2 * SECOND);
    assert_eq!(debt(&mut buckets, (0, 25.0), 0.0, now), 2 * SECOND);
}

#[test]
fn extreme_rates_do_not_overflow() {
    let (mut buckets, now) = (Buckets::new(2), Instant::now());
    for now in [now, now + SECOND] {
        assert_eq!(debt(&mut buckets, (0, f64::MAX), 1e9, now), Duration::ZERO);
        assert!(debt(&mut buckets, (1, f64::MIN_POSITIVE), 1e9, now) > 59 * SECOND);
    }
}

#[test]
fn a_full_table_forgives_no_debt_and_exempts_nobody() {
    let (mut buckets, start) = (Buckets::new(2), Instant::now());
    assert_eq!(debt(&mut buckets, (0, 1.0), 31.0, start), 30 * SECOND);
    assert_eq!(debt(&mut buckets, (1, 1.0), 2.0, start), SECOND);
    assert_eq!(debt(&mut buckets, (2, 1.0), 2.0, start), SECOND);
    assert_eq!(debt(&mut buckets, (3, 1.0), 2.0, start), 3 * SECOND);
    assert_eq!(buckets.count(), 2);

    let later = start + 2 * SECOND;
    assert_eq!(debt(&mut buckets, (3, 1.0), 1.0, later), Duration::ZERO);
    assert_eq!(debt(&mut buckets, (0, 1.0), 0.0, later), 28 * SECOND);
    buckets.expire(later + 3599 * SECOND);
    assert_eq!(buckets.count(), 2);
    buckets.expire(later + 3600 * SECOND);
    assert_eq!(buckets.count(), 0);
}
