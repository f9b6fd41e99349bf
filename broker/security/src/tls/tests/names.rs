//! Subjects and mapping rules. The expected values are the output of Java 17 and of Kafka 4.3's mapper.

use super::super::mapping::Rules;
use super::super::name;
use super::*;

const SUBJECT: &str = "CN=Ann,OU=Ops,O=Shop";
const MULTI_VALUED: &str = "304b31133011060a0992268993f22c64011916036f726731173015060a0992268993f22c64011916076578616d\
                            706c65311b30080603550403130163300f060a0992268993f22c640101130175";

fn bytes(hex: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}

#[test]
fn subjects_are_written_as_java_writes_them() {
    for (der, expected) in [
        (
            "3049310b3009060355040613025553310a30080603550408130165310a30080603550407130164310a3008060355040a1301\
             63310a3008060355040b130162310a30080603550403130161",
            "CN=a,OU=b,O=c,L=d,ST=e,C=US",
        ),
        (
            "3022310a300806035504031301783114301206092a864886f70d01090116056140622e63",
            "1.2.840.113549.1.9.1=#16056140622e63,CN=x",
        ),
        (
            "30223120301e06035504030c17446f652c204a202b20227122203c3e3b5c20613d622023",
            r#"CN=Doe\, J \+ \"q\" \<\>\;\\ a\=b \#"#,
        ),
        ("3011310f300d06035504031306206120622020", r"CN=\ a b\ \ "),
        (MULTI_VALUED, "CN=c+UID=u,DC=example,DC=org"),
        (
            "3026310a30080603550409130173310b3009060355040c13024472310b3009060355040513023132",
            "2.5.4.5=#13023132,2.5.4.12=#13024472,STREET=s",
        ),
        (
            "30163114301206035504030c0b4ac3bc7267656e20e697a5",
            "CN=Jürgen 日",
        ),
        ("300f310d300b06035504031e0400610062", r"CN=\00a\00b"),
        ("300c310a300806035504031401fc", "CN=\u{fffd}"),
        ("300c310a30080603550403020105", "CN=#020105"),
        ("300c310a30080603883701130178", "2.999.1=#130178"),
        ("300b3109300706035504031300", "CN="),
        ("300d310b300906035504030c020d61", "CN=\\\ra"),
    ] {
        assert_eq!(name::from_der(&bytes(der)).as_deref(), Some(expected));
    }
}

#[test]
fn rules_map_as_in_kafka() {
    for (rules, expected) in [
        (r"RULE:^CN=(.*?),OU=.*$/$1/L", Some("ann")),
        (r"RULE:.*/x/", Some("xx")),
        (r"RULE:CN=(.*?)/$1/", Some("Ann,OU=Ops,O=Shop")),
        (r"RULE:CN=(\w+),OU=(\w+).*/$2\/$1@$3/U", Some("OPS/ANN@$3")),
        (r"RULE:CN=(?<n>[^,]+).*/${n}/", Some("Ann")),
        (r"RULE:CN=(.*?),.*/$11/", Some("Ann1")),
        (r"RULE:CN=Bob.*/b/, DEFAULT", Some(SUBJECT)),
        (r"RULE:\QCN=\E(\p{Alpha}{1,3})\,.*/$1/", Some("Ann")),
        (
            r"RULE:^.*[Cc][Nn]=([a-zA-Z0-9.]*).*$/$1/L,DEFAULT",
            Some("ann"),
        ),
        (r"RULE:CN=Ann/a/", None),
    ] {
        let mapped = Rules::parse(rules).unwrap().apply(SUBJECT);
        assert_eq!(mapped.as_deref(), expected, "{rules}");
    }
}

#[test]
fn predefined_classes_are_ascii() {
    let rules = Rules::parse(r"RULE:CN=([\w*+]+)/$1/").unwrap();
    assert_eq!(rules.apply("CN=ann").as_deref(), Some("ann"));
    assert_eq!(rules.apply("CN=änn"), None);
}

#[test]
fn rules_that_cannot_be_followed_are_refused() {
    for (rules, expected) in [
        ("default", "expected DEFAULT or RULE"),
        ("RULE:CN=(.*)/$1", "expected DEFAULT or RULE"),
        ("RULE:a/b/L RULE:c/d/", "expected DEFAULT or RULE"),
        ("RULE:(/a/", "unclosed group"),
        ("RULE:(?!admin).*/a/", "look-around"),
        ("RULE:.*+x/a/", "possessive"),
        ("RULE:.*/$x/", "must be followed by a group"),
    ] {
        assert_contains(Rules::parse(rules).err().unwrap(), expected);
    }
}

proptest! {
    #![proptest_config(seeded(256))]

    #[test]
    fn any_bytes_give_a_name_or_none(der in mutated(bytes(MULTI_VALUED))) {
        prop_assert!(name::from_der(&der).is_none_or(|name| !name.contains('\0')));
    }

    #[test]
    fn any_rules_that_end_in_default_match(text in mutated(br"RULE:^\QCN\E=(?<n>\w+?),[^\]]\p{Alpha}.*$/${n}\/$1/L".to_vec())) {
        if let Ok(rules) = Rules::parse(&format!("{}/,DEFAULT", String::from_utf8_lossy(&text).trim_end_matches("/L"))) {
            prop_assert!(rules.apply(SUBJECT).is_some());
        }
    }
}
