//! None of these tests opens a socket.

use std::sync::Mutex;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, advance};

use super::container::Authorization;
use super::errors::element;
use super::session::{Issuer, Session};
use super::*;
use crate::clients::egress_policy::Refused;

fn environment(variables: &[(&str, &str)]) -> Environment {
    Environment::of(
        variables
            .iter()
            .map(|(name, value)| (name.to_string(), value.to_string())),
    )
}

fn select(variables: &[(&str, &str)], guard: &Guard) -> Result<Source, String> {
    source::select(&environment(variables), guard)
}

/// `tests/aws/endpoints.py` prints the table from boto3's rules.
#[test]
fn regional_endpoints_are_those_of_boto3() {
    for line in include_str!("../../../../../../tests/aws/endpoints.txt")
        .lines()
        .skip(1)
    {
        let row: Vec<_> = line.split(' ').collect();
        let env = environment(&[
            ("AWS_USE_FIPS_ENDPOINT", row[1]),
            ("AWS_USE_DUALSTACK_ENDPOINT", row[2]),
        ]);
        for (service, host) in ["s3", "sns", "glue", "sts"].into_iter().zip(&row[3..]) {
            let expected = (*host != "-").then(|| format!("https://{host}"));
            assert_eq!(env.endpoint(service, row[0]).ok(), expected, "{line}");
        }
    }
    assert!(environment(&[]).endpoint("sts", "example.test/").is_err());
}

#[test]
fn the_workers_role_is_assumed_in_the_workers_region() {
    let (home, open) = (
        environment(&[("AWS_REGION", "eu-west-1")]),
        Guard::default(),
    );
    assert_eq!(sts_region(&home, "us-west-2", &open), "eu-west-1");
    assert_eq!(
        sts_region(&environment(&[]), "us-west-2", &open),
        "us-west-2"
    );
    let restricted = Guard {
        allowed_hosts: vec!["sts.us-west-2.amazonaws.com".into()],
        ..open
    };
    assert_eq!(sts_region(&home, "us-west-2", &restricted), "us-west-2");
}

#[test]
fn a_request_is_signed_for_the_region_of_its_sts() {
    for (host, expected) in [
        ("sts.amazonaws.com", Some("us-east-1")),
        ("sts-fips.us-west-2.amazonaws.com", Some("us-west-2")),
        ("vpce-1.sts.eu-west-1.vpce.amazonaws.com", Some("eu-west-1")),
        ("sts.corp.test", None),
    ] {
        assert_eq!(sts::region_of(host), expected);
    }
}

#[test]
fn a_profile_selects_fips_and_can_ignore_configured_endpoints() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(
        &file,
        "[default]\nuse_fips_endpoint=True\nignore_configured_endpoint_urls=true\n",
    )
    .unwrap();
    let config = ("AWS_CONFIG_FILE", file.path().to_str().unwrap());
    let sns = |variable| {
        environment(&[config, variable])
            .endpoint("sns", "us-east-2")
            .unwrap()
    };
    assert_eq!(
        sns(("AWS_ENDPOINT_URL", "http://127.0.0.1:1")),
        "https://sns-fips.us-east-2.amazonaws.com"
    );
    assert_eq!(
        sns(("AWS_USE_FIPS_ENDPOINT", "false")),
        "https://sns.us-east-2.amazonaws.com"
    );
}

#[test]
fn credential_agents_are_reachable_but_not_by_a_connectors_url() {
    const FULL: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
    let guard = Guard::default();
    let token_file = ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "/token");
    for (variable, address) in [
        (
            (FULL, "http://169.254.170.23/v1/credentials"),
            "http://169.254.170.23/v1/credentials",
        ),
        (
            (FULL, "http://[fd00:ec2::23]/v1/credentials"),
            "http://[fd00:ec2::23]/v1/credentials",
        ),
        (
            (
                "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
                "/v2/credentials/id",
            ),
            "http://169.254.170.2/v2/credentials/id",
        ),
    ] {
        let Ok(Source::Container(endpoint)) = select(&[variable, token_file], &guard) else {
            panic!("{address} is not selected");
        };
        assert_eq!(endpoint.url.as_str(), address);
        assert_eq!(
            endpoint.authorization,
            Some(Authorization::File("/token".into()))
        );
        assert!(matches!(guard.check(address), Err(Refused::LinkLocal(_))));
    }
    let error = select(&[(FULL, "http://169.254.1.1/")], &guard).unwrap_err();
    assert!(error.contains("link-local"), "{error}");
}

#[test]
fn the_instance_role_is_used_only_if_the_worker_enables_it() {
    const DISABLED: &str = "AWS_EC2_METADATA_DISABLED";
    let is_instance = |found| matches!(found, Ok(Source::Instance { endpoint: None }));
    let error = select(&[], &Guard::default()).unwrap_err();
    assert!(error.contains("AWS_EC2_METADATA_DISABLED=false"), "{error}");
    assert!(is_instance(select(
        &[(DISABLED, "false")],
        &Guard::default()
    )));
    assert!(is_instance(select(&[], &unrestricted())));
    assert!(select(&[(DISABLED, "true")], &unrestricted()).is_err());
}

#[test]
fn a_malformed_file_fails_only_the_sources_that_a_profile_could_replace() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "region=outside-a-section").unwrap();
    let path = file.path().to_str().unwrap();
    let variables = [
        ("AWS_CONFIG_FILE", path),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://127.0.0.1:1"),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];
    let guard = Guard::default();
    assert!(matches!(select(&variables, &guard), Ok(Source::Keys(_))));
    assert!(select(&variables[..2], &guard).unwrap_err().contains(path));
}

#[test]
fn incomplete_or_unusable_variables_are_named() {
    let id = ("AWS_ACCESS_KEY_ID", "id");
    for (variables, expected) in [
        (vec![id], "AWS_SECRET_ACCESS_KEY is not"),
        (
            vec![
                id,
                ("AWS_SECRET_ACCESS_KEY", "s"),
                ("AWS_SESSION_TOKEN", "a\nb"),
            ],
            "control character",
        ),
        (
            vec![
                ("AWS_WEB_IDENTITY_TOKEN_FILE", "/no/such/token"),
                ("AWS_ROLE_ARN", "arn"),
            ],
            "/no/such/token",
        ),
    ] {
        let error = select(&variables, &Guard::default()).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

/// Issues one-hour sessions, numbered by request, unless it is down.
#[derive(Clone, Debug, Default)]
struct Counter(Arc<Mutex<(Vec<Instant>, bool)>>);

#[async_trait]
impl Issuer for Counter {
    fn name(&self) -> String {
        "counter".into()
    }

    async fn issue(&self) -> Result<Session, AwsError> {
        let (requests, is_down) = &mut *self.0.lock().unwrap();
        requests.push(Instant::now());
        if *is_down {
            return Err(AwsError::transient("unavailable"));
        }
        Ok(Session {
            credential: checked(&requests.len().to_string(), "secret", None).unwrap(),
            lifetime: Duration::from_secs(3600),
        })
    }
}

#[tokio::test(start_paused = true)]
async fn sessions_are_refreshed_early_and_failed_refreshes_back_off() {
    let issuer = Counter::default();
    let provider = Refreshing::new(issuer.clone());
    let key = async || provider.get_credential().await.map(|c| c.key_id.clone());
    let minutes = |n: u64| advance(Duration::from_secs(60 * n));
    assert_eq!(key().await.unwrap(), "1");
    minutes(54).await;
    assert_eq!(key().await.unwrap(), "1");
    minutes(2).await;
    assert_eq!(key().await.unwrap(), "2");

    issuer.0.lock().unwrap().1 = true;
    minutes(56).await;
    for _ in 0..1200 {
        assert_eq!(
            key().await.unwrap(),
            "2",
            "it is valid for four more minutes"
        );
        advance(Duration::from_millis(100)).await;
    }
    let failed = issuer.0.lock().unwrap().0.len() - 2;
    assert!(
        (8..=12).contains(&failed),
        "{failed} requests in two minutes"
    );
    minutes(3).await;
    let error = key().await.unwrap_err();
    assert!(
        error.to_string().contains("counter: unavailable"),
        "{error}"
    );
    assert!(!is_permanent(&error) && had_no_effect(&error));

    issuer.0.lock().unwrap().1 = false;
    minutes(1).await;
    assert!(key().await.is_ok());
}

#[test]
fn mutated_responses_give_usable_credentials_or_an_error() {
    let response = "<Credentials><AccessKeyId>id</AccessKeyId><SecretAccessKey>s/+=</SecretAccessKey>\
                    <Token>\n token\n</Token><Expiration>9999-01-01T00:00:00.5Z</Expiration></Credentials>";
    let read = |xml: &str| Session::read(|name| element(xml, name));
    let session = read(response).unwrap();
    assert_eq!(Ok(session.credential), checked("id", "s/+=", Some("token")));
    let mut random = SmallRng::seed_from_u64(1);
    for _ in 0..2000 {
        let mut bytes = response.as_bytes().to_vec();
        for _ in 0..random.random_range(1..4) {
            let at = random.random_range(0..bytes.len());
            match random.random_range(0..3) {
                0 => bytes[at] = random.random(),
                1 => bytes.insert(at, random.random()),
                _ => bytes.truncate(at + 1),
            }
        }
        match read(&String::from_utf8_lossy(&bytes)) {
            Ok(Session { credential, .. }) => {
                let header = credential.key_id + &credential.token.unwrap_or_default();
                assert!(reqwest::header::HeaderValue::from_str(&header).is_ok());
            }
            Err(error) => assert!(error.permanent),
        }
    }
}
