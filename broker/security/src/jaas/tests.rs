use proptest::prelude::*;

use super::*;
use crate::sasl::testing::{mutated, seeded};

const FILE: &str = r#"// Brokers
KafkaServer {
    a.b.Plain required
        username="admin" // a comment
        password="hunter2"
        /* user_old="x" */
        user_alice='it\'s';
    a.b.Scram OPTIONAL;
};
internal.KafkaServer { a.b.Plain sufficient user_bob="${secret}${/}${{kept}}"; };
Empty {};
"#;

fn password(options: &str) -> String {
    let entries = parse(&format!("M required {options};")).unwrap();
    entries[0].option("password").unwrap().to_owned()
}

/// The expected values are those of Kafka 4.3, which only refuses the second case: it allows fewer bare characters.
#[test]
fn values_are_read_as_java_reads_them() {
    for (options, expected) in [
        (r#"password = 'a"b'"#, r#"a"b"#),
        ("password=1bare-$_*{x}#é", "1bare-$_*{x}#é"),
        (r#"username="password=x" "password"="y;z""#, "y;z"),
        (r#"password="a\\b\"c\td\qe""#, "a\\b\"c\tdqe"),
        (r#"password="\101\60\477\8""#, "A0'78"),
        (r#"password="// /* ${kept}""#, "// /* ${kept}"),
        ("password=cut/off\n", "cut"),
        ("password=first /* x */ password=last", "last"),
        (r#"password="""#, ""),
    ] {
        assert_eq!(password(options), expected, "{options}");
    }
}

#[test]
fn errors_name_the_line_and_no_secret() {
    for (text, expected) in [
        (" // nothing", "no login module"),
        ("M", "line 1: expected required"),
        ("M password=hunter2;", "line 1: expected required"),
        (
            "M required\npassword=hunter2",
            "line 2: expected an option, or `;`",
        ),
        ("M required password=a hunter2;", "expected `=`"),
        ("M required hunter2=;", "expected an option value"),
        (
            "M required\r\n\r\npassword=\"hunter2;\r\n",
            "line 3: a quoted value is not closed",
        ),
        ("M required /* hunter2;", "a comment is not closed"),
        (
            "M required; N required;",
            "expected one login module, found 2",
        ),
    ] {
        let error = parse_one("key", text).unwrap_err().0;
        assert!(
            error.starts_with("key: ") && error.contains(expected),
            "{text}: {error}"
        );
        assert!(!error.contains("hunter2"), "{error}");
    }
    assert!(!format!("{:?}", parse("M required password=hunter2;")).contains("hunter2"));
}

#[test]
fn a_file_is_found_and_read_however_it_was_saved() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("jaas.conf");
    let options = |prefix| {
        format!(
            "-Xmx1G -Dsecret=old -D{FILE_PROPERTY}={prefix}{} -Dsecret=s",
            path.display()
        )
    };
    assert!(
        read_file(&options(""))
            .unwrap_err()
            .0
            .contains("jaas.conf (from KAFKA_OPTS): No such file")
    );
    assert!(read_file("-Xmx1G").unwrap().is_empty());

    for (text, prefix) in [
        (FILE.to_owned(), ""),
        (format!("\u{feff}{}", FILE.replace('\n', " \t\r\n")), "="),
        (FILE.trim_end().trim_end_matches(';').to_owned(), "file:"),
    ] {
        std::fs::write(&path, text).unwrap();
        let sections = read_file(&options(prefix)).unwrap();
        assert!(sections.keys().eq(["KafkaServer", "internal.KafkaServer"]));
        let [plain, scram] = &sections["KafkaServer"][..] else {
            panic!("two entries")
        };
        assert!(plain.options().eq([
            ("password", "hunter2"),
            ("user_alice", "it's"),
            ("username", "admin")
        ]));
        assert_eq!(scram.module, "a.b.Scram");
        assert_eq!(
            sections["internal.KafkaServer"][0].option("user_bob"),
            Some("s/${{kept}}")
        );
    }
    std::fs::write(
        &path,
        FILE.encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect::<Vec<_>>(),
    )
    .unwrap();
    assert!(read_file(&options("")).unwrap_err().0.contains("not UTF-8"));
}

#[test]
fn invalid_files_are_explained() {
    for (text, expected) in [
        ("M required;", "expected `{`"),
        ("A { M required }", "`;` at the end of the entry"),
        ("A { M required;", "a login module class or `}`"),
        (
            "A { M required; }\nB { M required; };",
            "line 2: expected `;` after `}`",
        ),
        (
            "A { M required; };\nA { M required; };",
            "line 2: this section appears twice",
        ),
        (r#"A { M required password="${unset}"; };"#, "does not set"),
    ] {
        let error = parse_file(text, "").unwrap_err().0;
        assert!(error.contains(expected), "{text}: {error}");
    }
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn escaped_values_round_trip(value in r#"[a-c"'\\=/* ;é\n]{0,12}|.{0,12}"#) {
        let escaped = value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n").replace('\r', r"\r");
        prop_assert_eq!(password(&format!("password=\"{escaped}\"")), value);
    }

    #[test]
    fn no_input_panics_or_leaks(
        file in mutated(FILE),
        entry in mutated(r#"M required /**/ a='\'\17' password="hunter2";"#),
    ) {
        let errors = [
            parse_file(&String::from_utf8_lossy(&file), "-Dsecret=s").err(),
            parse(&String::from_utf8_lossy(&entry)).err(),
        ];
        prop_assert!(errors.iter().flatten().all(|error| !error.0.contains("hunter")));
    }
}
