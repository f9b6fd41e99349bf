//! Times in command-line options.

use std::time::SystemTime;

use ottla_connect::time::parse_time_or_age;

/// As milliseconds these are in January or February 1970, so they were meant as seconds.
const LIKELY_SECONDS: std::ops::Range<i64> = 1_000_000_000..4_000_000_000;
/// From 1976 to 2286. Other numbers are mistakes, such as `20260301`, `15` for `15m`, or microseconds.
const LIKELY_MILLISECONDS: std::ops::Range<i64> = 210_000_000_000..10_000_000_000_000;

/// Returns Unix milliseconds.
pub fn parse_time(text: &str) -> Result<i64, &'static str> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    parse_at(text.trim(), now.as_millis() as i64)
}

fn parse_at(text: &str, now: i64) -> Result<i64, &'static str> {
    match text.parse() {
        Ok(number) if LIKELY_SECONDS.contains(&number) => Err("this looks like seconds. Append 000 for milliseconds"),
        Ok(number) if number == 0 || LIKELY_MILLISECONDS.contains(&number) => Ok(number),
        Ok(_) => Err("this is not a likely time in Unix milliseconds. Write a date as 2026-03-01, and an age as 15m"),
        _ => parse_time_or_age(text, now)
            .map(|time| time.max(0))
            .ok_or("expected a time such as 2026-03-01T12:00Z or '2026-03-01 12:00 Europe/Paris', an age such as 30s, 15m, 2h or 7d, or Unix milliseconds"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const ONE_MINUTE: [&str; 4] = [
        "120s",
        "2m",
        "1970-01-01 00:01",
        "1970-01-01T01:01:00.000+01:00",
    ];

    #[test]
    fn each_form_is_read_and_mistakes_are_rejected() {
        assert_eq!(
            ONE_MINUTE.map(|text| parse_at(text, 180_000)),
            [Ok(60_000); 4]
        );
        assert_eq!(parse_at("1772366400000", 0), Ok(1_772_366_400_000));
        let numbers = ["-1", "15", "20260301", "1772366400", "1772366400000000"];
        for text in numbers.into_iter().chain(["", "2w", "2026-02-30"]) {
            assert!(parse_at(text, 0).is_err(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_mutated_time_is_never_negative(case in 0..4usize, at in 0..30usize, noise in "[-+:.Tä0-9]{1,12}") {
            let mut text = ONE_MINUTE[case].to_owned();
            text.insert_str(at.min(text.len()), &noise);
            prop_assert!(parse_at(&text, 0).unwrap_or(0) >= 0);
        }
    }
}
