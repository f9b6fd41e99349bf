//! Keys of S3 sinks: Confluent's names, and Aiven's.

mod access;
mod formats;

use ottla_connect::config::Definition;
use ottla_connect::config::classes::Vendor;
use ottla_connect::config::tables::storage::{AIVEN_NAMING, AUDIT, PARTITIONING, ROTATING};

pub use access::ASSUME_ROLE_PROVIDER;
pub use formats::format_class;

pub fn tables(vendor: Vendor) -> Vec<&'static [Definition]> {
    let access = match vendor {
        Vendor::Confluent | Vendor::Ottla => access::CONFLUENT,
        Vendor::Aiven => access::AIVEN,
    };
    [
        vec![access],
        layout_tables(vendor),
        vec![formats::BLAME, AUDIT],
    ]
    .concat()
}

/// The keys that decide the names and contents of objects.
pub fn layout_tables(vendor: Vendor) -> Vec<&'static [Definition]> {
    match vendor {
        Vendor::Confluent | Vendor::Ottla => vec![formats::CONFLUENT, PARTITIONING, ROTATING],
        Vendor::Aiven => vec![formats::AIVEN, AIVEN_NAMING],
    }
}

#[cfg(test)]
mod tests {
    use ottla_connect::config::Props;

    use super::*;

    #[test]
    fn aivens_older_names_do_too() {
        let given = [
            ("aws_s3_bucket", "old"),
            ("aws_s3_region", "eu-west-1"),
            ("aws.s3.region", "eu-central-1"),
            ("aws_secret_access_key", "s"),
            ("output_compression", "none"),
            ("output_fields", "key,value"),
        ];
        let given = given.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let tables = tables(Vendor::Aiven);
        let settings =
            ottla_connect_sdk::sinks::context::settings(&tables, &Props::from_iter(given));
        let settings = settings.expect("good keys");
        assert_eq!(settings.text("aws.s3.bucket.name"), Some("old"));
        assert_eq!(settings.text("aws.s3.region"), Some("eu-central-1"));
        assert_eq!(settings.text("file.compression.type"), Some("none"));
        assert_eq!(settings.list("format.output.fields"), ["key", "value"]);
        let secret = settings.secret("aws.secret.access.key");
        assert_eq!(secret.map(|s| s.reveal()), Some("s"));
    }
}
