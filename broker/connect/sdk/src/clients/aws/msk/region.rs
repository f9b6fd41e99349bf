//! Finds the AWS region in a broker's host name.

use std::sync::LazyLock;

use regex::Regex;

static REGION: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"\b(eusc-)?[a-z]{2}(-gov|-iso[a-z]?)?-(central|east|west|(north|south)(east|west)?)-[0-9]+\b";
    Regex::new(pattern).expect("a valid pattern")
});

/// The last one, because the cluster's name precedes the region and may contain another.
pub fn in_text(text: &str) -> Option<&str> {
    REGION.find_iter(text).last().map(|found| found.as_str())
}

#[cfg(test)]
mod tests {
    use super::in_text;

    #[test]
    fn the_region_is_found_in_each_kind_of_host() {
        for (host, region) in [
            (
                "b-1.shop.a1b2c3.c2.kafka.eu-central-1.amazonaws.com:9098",
                "eu-central-1",
            ),
            (
                "boot-a1.c1.kafka-serverless.ap-southeast-2.amazonaws.com",
                "ap-southeast-2",
            ),
            (
                "b-2.us-east-1.a1.c3.kafka.us-gov-west-1.amazonaws.com",
                "us-gov-west-1",
            ),
            (
                "b-1.shop.a1.c2.kafka.cn-north-1.amazonaws.com.cn",
                "cn-north-1",
            ),
            ("msk-us-west-2.example.com", "us-west-2"),
            ("my-kafka-1.example.com", ""),
        ] {
            assert_eq!(in_text(host).unwrap_or_default(), region, "{host}");
        }
    }
}
