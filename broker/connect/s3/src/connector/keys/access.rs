//! Keys for the bucket: its address, credentials, encryption, tags and retries.

use ottla_connect::config::{Check, Definition, Kind};
pub use ottla_connect_sdk::clients::aws::java::ASSUME_ROLE_PROVIDER;
use ottla_connect_sdk::clients::aws::java::provider_class;
use ottla_connect_sdk::sinks::context::{NULL, REQUIRED, key, text};

const PRIVATE_JVM: &str = "there is no JVM";
const RETRIES: &str = "retries are unlimited, with exponential backoff";
const PARTS: &str = "an object is uploaded in one request";
const CANNED_ACLS: &[&str] = &[
    "",
    "private",
    "public-read",
    "public-read-write",
    "authenticated-read",
    "aws-exec-read",
    "bucket-owner-read",
    "bucket-owner-full-control",
    "log-delivery-write",
];

const STS_ENDPOINT: Definition = key(
    "aws.sts.config.endpoint",
    Kind::String,
    text(""),
    "Address of STS; Amazon's if empty.",
);

pub const CONFLUENT: &[Definition] = &[
    key(
        "s3.bucket.name",
        Kind::String,
        REQUIRED,
        "Bucket that objects go to.",
    )
    .check(Check::NonEmpty),
    key(
        "s3.region",
        Kind::String,
        text("us-west-2"),
        "Region of the bucket.",
    ),
    key(
        "store.url",
        Kind::String,
        NULL,
        "Address of an S3-compatible store, or file:// and a directory that the worker allows; Amazon's if not set.",
    ),
    key(
        "s3.path.style.access.enabled",
        Kind::Boolean,
        text("true"),
        "Whether to use path-style instead of virtual-hosted-style addressing.",
    ),
    key(
        "aws.access.key.id",
        Kind::Password,
        text(""),
        "Access key; the credentials chain if empty.",
    ),
    key(
        "aws.secret.access.key",
        Kind::Password,
        text(""),
        "Secret key.",
    ),
    key("s3.credentials.provider.class", Kind::Class, NULL, "Java class that provides credentials. The AWS SDK's own providers all select the default chain.")
        .check(Check::By(provider_class)),
    key("s3.credentials.provider.sts.role.arn", Kind::String, text(""), "Role to assume."),
    key("s3.credentials.provider.sts.role.session.name", Kind::String, text(""), "Session name for the assumed role."),
    key("s3.credentials.provider.sts.role.external.id", Kind::String, text(""), "External ID for the assumed role."),
    key("s3.credentials.provider.sts.region", Kind::String, text(""), "Region of STS; the bucket's if empty."),
    STS_ENDPOINT,
    key("storage.class", Kind::Class, NULL, "Class of the storage backend.").only(
        &["io.confluent.connect.s3.storage.S3Storage"],
        "this is the S3 sink",
    ),
    key(
        "s3.part.size",
        Kind::Int,
        text("26214400"),
        "Part size of a multipart upload, in bytes.",
    )
    .without_effect(PARTS),
    key(
        "s3.part.retries",
        Kind::Int,
        text("3"),
        "Number of retries of a request.",
    )
    .without_effect(RETRIES),
    key(
        "s3.retry.backoff.ms",
        Kind::Long,
        text("200"),
        "Initial retry backoff.",
    )
    .check(Check::AtLeast(0)),
    key(
        "retry.backoff.ms",
        Kind::Long,
        text("5000"),
        "Maximum retry backoff.",
    )
    .check(Check::AtLeast(0)),
    key(
        "s3.ssea.name",
        Kind::String,
        text(""),
        "Server side encryption: AES256 or aws:kms.",
    )
    .one_of(&["", "AES256", "aws:kms"]),
    key(
        "s3.sse.kms.key.id",
        Kind::String,
        text(""),
        "KMS key for aws:kms.",
    ),
    key("s3.sse.customer.key", Kind::Password, NULL, "Customer key for SSE-C.")
        .refused("SSE-C is not supported"),
    key("s3.acl.canned", Kind::String, text(""), "Canned ACL of every object.").one_of(CANNED_ACLS),
    key(
        "s3.wan.mode",
        Kind::Boolean,
        text("false"),
        "Transfer acceleration.",
    )
    .only(&["false"], "transfer acceleration is not supported"),
    key("s3.proxy.url", Kind::String, NULL, "HTTP proxy for S3, as http://host:port; the worker's if not set."),
    key("s3.proxy.user", Kind::String, NULL, "Proxy user name."),
    key("s3.proxy.password", Kind::Password, NULL, "Proxy password."),
    key("s3.object.tagging", Kind::Boolean, text("false"), "Whether objects get the tags startOffset, endOffset and recordCount."),
    key("s3.object.tagging.key.value.pairs", Kind::List, text(""), "Additional tags, as key:value."),
    key("s3.object.behavior.on.tagging.error", Kind::String, text("ignore"), "If the store rejects the tags: ignore (upload without them) or fail.")
        .check(Check::OneOfIgnoringCase(&["ignore", "fail"])),
    key(
        "s3.elastic.buffer.enable",
        Kind::Boolean,
        text("false"),
        "Whether to use elastic JVM buffers.",
    )
    .without_effect(PRIVATE_JVM),
    key(
        "s3.elastic.buffer.init.capacity",
        Kind::Int,
        text("131072"),
        "Initial size of an elastic buffer.",
    )
    .without_effect(PRIVATE_JVM),
    key(
        "s3.http.send.expect.continue",
        Kind::Boolean,
        text("true"),
        "Whether Expect: 100-continue is sent.",
    )
    .without_effect("it is not sent"),
    key(
        "s3.send.digest",
        Kind::Boolean,
        text("false"),
        "Whether an MD5 is sent.",
    )
    .without_effect("x-amz-checksum-sha256 is always sent"),
    key("enable.conditional.writes", Kind::Boolean, text("true"), "Whether an upload must not overwrite an object.")
        .without_effect("uploads are always conditional"),
    key("max.files.scan.limit", Kind::Int, text("100"), "Number of names to try after a conflict.")
        .without_effect("a committed plan fixes the name of each object"),
];

pub const AIVEN: &[Definition] = &[
    key(
        "aws.s3.bucket.name",
        Kind::String,
        REQUIRED,
        "Bucket that objects go to.",
    )
    .formerly("aws_s3_bucket")
    .check(Check::NonEmpty),
    key(
        "aws.s3.region",
        Kind::String,
        text("us-east-1"),
        "Region of the bucket.",
    )
    .formerly("aws_s3_region"),
    key(
        "aws.s3.endpoint",
        Kind::String,
        NULL,
        "Address of an S3-compatible store, or file:// and a directory that the worker allows; Amazon's if not set.",
    )
    .formerly("aws_s3_endpoint"),
    key(
        "aws.access.key.id",
        Kind::Password,
        text(""),
        "Access key; the credentials chain if empty.",
    )
    .formerly("aws_access_key_id"),
    key(
        "aws.secret.access.key",
        Kind::Password,
        text(""),
        "Secret key.",
    )
    .formerly("aws_secret_access_key"),
    key("aws.credentials.provider", Kind::Class, NULL, "Java class that provides credentials. The AWS SDK's own providers all select the default chain.")
        .check(Check::By(provider_class)),
    key(
        "aws.s3.path.style.access.enabled",
        Kind::Boolean,
        text("true"),
        "Whether to use path-style addressing.",
    ),
    key(
        "aws.s3.sse.algorithm",
        Kind::String,
        text(""),
        "Server side encryption.",
    )
    .one_of(&["", "AES256", "aws:kms"]),
    key(
        "aws.s3.part.size.bytes",
        Kind::Int,
        text("5242880"),
        "Part size of a multipart upload, in bytes.",
    )
    .without_effect(PARTS),
    key(
        "aws.s3.backoff.delay.ms",
        Kind::Long,
        text("100"),
        "Initial retry backoff.",
    )
    .check(Check::AtLeast(1)),
    key(
        "aws.s3.backoff.max.delay.ms",
        Kind::Long,
        text("20000"),
        "Maximum retry backoff.",
    )
    .check(Check::AtLeast(1)),
    key("aws.s3.backoff.max.retries", Kind::Int, text("3"), "Tries.").without_effect(RETRIES),
    key(
        "kafka.retry.backoff.ms",
        Kind::Long,
        NULL,
        "Retry backoff of a task.",
    )
    .without_effect(RETRIES),
    key("aws.sts.role.arn", Kind::String, text(""), "Role to assume."),
    key("aws.sts.role.session.name", Kind::String, text(""), "Session name for the assumed role."),
    key("aws.sts.role.external.id", Kind::String, text(""), "External ID for the assumed role."),
    key("aws.sts.role.session.duration", Kind::Int, text("3600"), "Session duration in seconds.")
        .check(Check::Between(900, 43200)),
    STS_ENDPOINT,
];
