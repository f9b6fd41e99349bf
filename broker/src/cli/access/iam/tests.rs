use std::net::Ipv4Addr;

use ottla_admin::acls::{CLUSTER_NAME, Operation, ResourceType};
use ottla_security::Principal;
use ottla_security::acl::{Index, Rule};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use super::statement::actions;
use super::*;

const ARN: &str = "arn:aws:kafka:eu-west-1:111122223333:";

fn translated(bytes: &[u8]) -> Result<Translation, String> {
    let cluster = ClusterArn::parse(&format!("{ARN}cluster/shop/u-1")).unwrap();
    let mut policies = Policies::new(&cluster, "reader");
    policies.add_file("file", bytes)?;
    Ok(translate::translate(&policies))
}

/// From `Effect [Not]Action,... [Not]Resource,... [if]`, where `!` is "Not".
fn statement(line: &str) -> Value {
    let words = Vec::from_iter(line.split_whitespace());
    let mut statement = json!({"Effect": words[0]});
    for (element, start, word) in [
        ("Action", "kafka-cluster:", words[1]),
        ("Resource", ARN, words[2]),
    ] {
        let not = if word.starts_with('!') { "Not" } else { "" };
        let complete = |value: &str| match value.starts_with("arn:") {
            true => value.to_owned(),
            false => format!("{start}{value}"),
        };
        statement[format!("{not}{element}")] = word
            .trim_start_matches('!')
            .split(',')
            .map(complete)
            .collect();
    }
    if words.len() > 3 {
        statement["Condition"] = json!({"Bool": {"aws:SecureTransport": "true"}});
    }
    statement
}

fn policy(lines: &str) -> Value {
    let lines = lines.split(';').chain(["Allow Connect cluster/shop/*"]);
    json!({"Version": "2012-10-17", "Statement": Value::from_iter(lines.map(statement))})
}

fn summary(translation: &Translation) -> String {
    let acls = translation
        .acls
        .iter()
        .map(|((_, pattern, is_deny), operations)| {
            let operations = Vec::from_iter(operations.iter().map(|operation| operation.name()));
            format!(
                "{}{}={}",
                if *is_deny { "-" } else { "" },
                pattern.glob(),
                operations.join("+")
            )
        });
    Vec::from_iter(acls).join(" ")
}

#[test]
fn statements_become_acls_or_are_reported() {
    for (lines, acls, report) in [
        (
            "Allow readdata,Describe* topic/shop/*/a*",
            "a*=DESCRIBE+READ+DESCRIBE_CONFIGS",
            "",
        ),
        (
            "Allow *Group group/shop/*/a,group/other/*,group/shop/u-2/b",
            "a=DESCRIBE+READ+DELETE",
            "",
        ),
        (
            "Allow * arn:aws:kafka:us-east-1:*,arn:aws:kafka:*:999:*,arn:aws:s3:::a",
            "",
            "",
        ),
        (
            "Allow DescribeTopic arn:aws:kafka:*; Deny * topic/shop/*/a",
            "*=DESCRIBE -a=DESCRIBE",
            "",
        ),
        (
            "Allow DescribeTopic !topic/*/a*; Allow CreateTopic topic/*/a",
            "*=DESCRIBE a=CREATE -a*=DESCRIBE",
            "",
        ),
        (
            "Allow DescribeTopic *; Deny DescribeTopic !topic/shop/*/a*",
            "a*=DESCRIBE",
            "",
        ),
        (
            "Allow !*Topic*,WriteData,ReadData topic/*; Allow !Alter*,*Id* transactional-id/*",
            "",
            "",
        ),
        ("Allow * topic/shop/u-1/secret:*", "", ""),
        ("Allow ReadData topic/*", "", "requires DescribeTopic"),
        ("Allow *Cluster *", "u-1=DESCRIBE", "any ACL"),
        (
            "Allow DescribeTopic topic/shop/u-1/*_test",
            "_test=DESCRIBE",
            "\"*_test\"",
        ),
        (
            "Allow DescribeTopic topic/* if",
            "",
            "its Condition, so its Allow is left out",
        ),
        (
            "Allow DescribeTopic topic/*/${aws:username}*",
            "",
            "a policy variable",
        ),
        (
            "Allow DescribeTopic topic/*/a*,topic/*/b; Deny * topic/*/*-pii",
            "b=DESCRIBE",
            "\"*-pii\"",
        ),
        (
            "Allow DescribeTopic *; Deny * topic/*/a if",
            "*=DESCRIBE -a=DESCRIBE",
            "its Deny always applies",
        ),
        (
            "Allow DescribeGroup *; Deny * group/shop/*/a",
            "",
            "write the UUID",
        ),
        (
            "Allow DescribeTopic !topic/*/a*; Allow DescribeTopic topic/*/ab",
            "*=DESCRIBE -a*=DESCRIBE",
            "exceptions",
        ),
        ("Allow * *; Deny Connect * if", "", "no ACLs"),
        ("Allow Read topic/*", "", "is unknown"),
    ] {
        let translation = translated(policy(lines).to_string().as_bytes()).unwrap();
        let mut found = Vec::from_iter(summary(&translation).split(' ').map(str::to_owned));
        let mut expected = Vec::from_iter(acls.split(' '));
        found.sort();
        expected.sort_unstable();
        assert_eq!(found, expected, "{lines}");
        let omissions = Vec::from_iter(translation.omissions).join("\n");
        assert!(
            omissions.contains(report) && omissions.is_empty() == report.is_empty(),
            "{lines}: {omissions}"
        );
    }
}

#[test]
fn a_wildcard_opens_none_of_ottlas_own_resources() {
    let import = |lines: &str| {
        let mut translation = translated(policy(lines).to_string().as_bytes()).unwrap();
        translation.close_own_resources();
        (
            summary(&translation),
            Vec::from_iter(translation.omissions).join("\n"),
        )
    };
    let (acls, report) = import("Allow ReadData,DescribeTopic topic/*");
    for name in [
        "connect-configs",
        "__security_audit",
        "connector:*",
        "secret:*",
    ] {
        assert!(
            acls.contains(&format!("-{name}=ALL")) && report.contains(name),
            "{acls}"
        );
    }
    assert_eq!(
        import("Allow DescribeTopic topic/shop/u-1/_schemas"),
        ("_schemas=DESCRIBE".into(), String::new())
    );
    assert!(
        import("Allow * topic/shop/u-1/a*")
            .1
            .contains("changing the connectors")
    );
    assert!(
        import("Allow * topic/shop/u-2/*")
            .1
            .contains("--cluster-arn")
    );
}

fn account() -> Value {
    let version =
        |lines, is_default| json!({"Document": policy(lines), "IsDefaultVersion": is_default});
    json!({
        "RoleDetailList": [{
            "Arn": "arn:aws:iam::111122223333:role/reader",
            "RoleName": "reader",
            "RolePolicyList": [{"PolicyName": "own", "PolicyDocument": policy("Allow CreateTopic topic/*")}],
            "AttachedManagedPolicies": [{"PolicyName": "a", "PolicyArn": "attached"}],
            "PermissionsBoundary": {"PermissionsBoundaryArn": "boundary"},
        }],
        "Policies": [
            {"Arn": "attached", "PolicyVersionList": [version("Allow * *", false), version("Allow DescribeTopic *", true)]},
            {"Arn": "boundary", "PolicyVersionList": [version("Allow * topic/*/a", true)]},
        ],
    })
}

#[test]
fn policies_are_found_in_the_output_of_the_aws_cli() {
    let document = policy("Allow DescribeTopic,CreateTopic topic/*/a");
    let (first, second) = (
        policy("Allow DescribeTopic topic/*/a"),
        policy("Allow CreateTopic topic/*/a"),
    );
    for text in [
        json!({"RoleName": "reader", "PolicyName": "own", "PolicyDocument": document}).to_string(),
        json!({"PolicyVersion": {"Document": document, "VersionId": "v1"}}).to_string(),
        json!({"CurrentVersion": "K1", "Policy": document.to_string()}).to_string(),
        format!("{first:#}\n{second:#}\n"),
        format!("[{first}, {second}]"),
        format!("{:#}", account()),
    ] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
        for bytes in [text.as_bytes(), windows.as_bytes(), &utf16] {
            assert_eq!(
                summary(&translated(bytes).unwrap()),
                "a=DESCRIBE+CREATE",
                "{text}"
            );
        }
    }
}

#[test]
fn a_mistake_is_named() {
    for (from, to, expected) in [
        (
            "\"Effect\"",
            "\"Conditions\":{},\"Effect\"",
            "statement 1: unknown field `Conditions`",
        ),
        (
            "\"Effect\"",
            "\"Effect\":\"Deny\",\"Effect\"",
            "duplicate field `Effect`",
        ),
        ("\"Allow\"", "\"allow\"", "Effect must be"),
        (
            "\"Resource\"",
            "\"NotResource\":\"*\",\"Resource\"",
            "either Resource or NotResource",
        ),
        ("kafka-cluster:Create", "Create", "SERVICE:NAME"),
        ("eu-west-1:", "", "six fields"),
        (
            "\"Statement\"",
            "\"Statements\"",
            "expected a policy document",
        ),
        ("\"reader\"", "\"writer\"", "--role"),
        (
            "\"Arn\":\"boundary\"",
            "\"Arn\":\"other\"",
            "lacks the role's policy \"boundary\"",
        ),
        ("{\"RoleDetailList\"", "RoleDetailList", "--output json"),
    ] {
        let error = translated(account().to_string().replace(from, to).as_bytes())
            .err()
            .expect(to);
        assert!(error.contains(expected), "{to}: {error}");
    }
}

fn is_match(glob: &[u8], text: &[u8]) -> bool {
    match (glob, text) {
        ([b'*', rest @ ..], _) => (0..=text.len()).any(|skipped| is_match(rest, &text[skipped..])),
        ([g, rest @ ..], [t, after @ ..]) => (g == t || *g == b'?') && is_match(rest, after),
        _ => glob.is_empty() && text.is_empty(),
    }
}

/// IAM's evaluation of one request. A condition is met only by a Deny if `is_strict`, and otherwise only by an Allow.
fn iam_allows(policy: &Value, action: &str, arn: &str, is_strict: bool) -> bool {
    let applies = |statement: &Value, effect: &str| {
        let has = |element: &str, text: &str| {
            let any = |globs: &Vec<Value>| {
                globs
                    .iter()
                    .any(|g| is_match(g.as_str().unwrap().as_bytes(), text.as_bytes()))
            };
            let negated = || !any(statement[format!("Not{element}")].as_array().unwrap());
            statement[element].as_array().map_or_else(negated, any)
        };
        let is_met = statement["Condition"].is_null() || (effect == "Deny") == is_strict;
        statement["Effect"] == effect
            && is_met
            && has("Action", &format!("kafka-cluster:{action}"))
            && has("Resource", arn)
    };
    let statements = policy["Statement"].as_array().unwrap();
    statements.iter().any(|s| applies(s, "Allow")) && !statements.iter().any(|s| applies(s, "Deny"))
}

fn random_statement() -> impl Strategy<Value = String> {
    let action = select(vec![
        "*",
        "*",
        "Describe*",
        "*Topic",
        "ReadData",
        "*Group",
        "!ReadData",
        "!Describe*",
    ]);
    let arn = || "(topic|topic|group|\\*)/(shop/u-1|shop/u-1|shop/\\*|\\*|other/u-1)/[ab]{0,2}(\\*|\\*|a|a|\\?|\\*b)";
    let effect = select(vec!["Allow", "Allow", "Deny"]);
    let parts = (
        effect,
        action,
        prop::bool::weighted(0.2),
        arn(),
        arn(),
        prop::bool::weighted(0.1),
    );
    parts.prop_map(
        |(effect, action, is_negated, first, second, has_condition)| {
            let (not, condition) = (
                if is_negated { "!" } else { "" },
                if has_condition { "if" } else { "" },
            );
            format!("{effect} {action} {not}{first},{second} {condition}")
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn acls_allow_no_more_than_iam_and_less_only_with_a_report(lines in prop::collection::vec(random_statement(), 1..5)) {
        let policy = policy(&lines.join(";"));
        let translation = translated(policy.to_string().as_bytes()).unwrap();
        let mut index = Index::new(false);
        for ((kind, pattern, is_deny), operations) in &translation.acls {
            let name = match (kind, pattern.text.as_str()) {
                (ResourceType::Cluster, _) => CLUSTER_NAME,
                (_, "") => "*",
                (_, name) => name,
            };
            let prefixed = !pattern.is_literal && name != "*";
            for &operation in operations {
                let (principal, host) = ("User:u", "*");
                index.insert(Rule { resource_type: *kind, name, prefixed, principal, host, operation, allow: !is_deny });
            }
        }
        let cluster = format!("{ARN}cluster/shop/u-1");
        for (action, operation) in actions() {
            let (resource, names): (_, &[&str]) = match action.kind {
                ResourceType::Topic => ("topic", &["a", "b", "c", "aa", "ab", "ba", "bb", "aab", "aba", "abc", "cb"]),
                ResourceType::Group => ("group", &["a", "b", "aa", "ab", "aab", "abc", "c/a", "a/ab"]),
                ResourceType::TransactionalId => ("transactional-id", &["a", "ab", "c/a"]),
                _ => ("cluster", &[CLUSTER_NAME]),
            };
            for name in names {
                let arn = if resource == "cluster" { cluster.clone() } else { format!("{ARN}{resource}/shop/u-1/{name}") };
                let iam = |is_strict| iam_allows(&policy, "Connect", &cluster, is_strict) && iam_allows(&policy, action.name, &arn, is_strict);
                let granted = index.granted(&Principal::user("u"), Ipv4Addr::LOCALHOST.into(), action.kind, name);
                if granted.contains(operation) {
                    prop_assert!(iam(true), "{} on {name} is granted", action.name);
                    prop_assert!((action.kind, operation) != (ResourceType::Cluster, Operation::Alter));
                } else if translation.omissions.is_empty() && !name.contains('/') {
                    prop_assert!(!iam(false), "{} on {name} is silently lost", action.name);
                }
            }
        }
    }

    #[test]
    fn a_damaged_file_opens_no_other_resource_type(at in any::<prop::sample::Index>(), byte: u8) {
        let mut bytes = account().to_string().into_bytes();
        *at.get_mut(&mut bytes) = byte;
        if let Ok(translation) = translated(&bytes) {
            prop_assert!(translation.acls.keys().all(|(kind, ..)| *kind == ResourceType::Topic));
        }
    }
}
