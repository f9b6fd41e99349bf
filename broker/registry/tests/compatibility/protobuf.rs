use ottla_schema::{Format, Schema};

use super::{parse, parse_with_reference, refusals, run_cases};

/// A file is proto3 unless it states its syntax.
fn file(text: &str) -> Schema {
    let syntax = if text.starts_with("syntax") {
        ""
    } else {
        "syntax = 'proto3';"
    };
    parse(Format::Protobuf, format!("{syntax}{text}"))
}

#[test]
fn rules() {
    run_cases(include_str!("protobuf.txt"), file);
}

#[test]
fn scalars_change_only_within_their_encoding() {
    let groups = [
        "int32 int64 uint32 uint64 bool Size Colour",
        "sint32 sint64",
        "fixed32 sfixed32",
        "fixed64 sfixed64",
        "string bytes",
        "float",
        "double",
    ];
    let mut schemas = Vec::new();
    for group in groups {
        for name in group.split(' ') {
            schemas.push((group, name, file(&format!("message M {{ {name} f = 3; }} enum Size {{ S = 0; }} enum Colour {{ RED = 0; }}"))));
        }
    }
    for (old_group, old_name, old) in &schemas {
        for (new_group, new_name, new) in &schemas {
            let expected = if old_group == new_group {
                ""
            } else {
                "FIELD_SCALAR_KIND_CHANGED #/M/3"
            };
            assert_eq!(
                refusals(old, new).concat(),
                expected,
                "{old_name} to {new_name}"
            );
        }
    }
}

#[test]
fn an_imported_message_can_move_or_be_renamed() {
    let order = |package: &str, name: &str, fields: &str| {
        parse_with_reference(
            Format::Protobuf,
            &format!(
                "syntax = 'proto3'; import 'm'; message Order {{ {package}.{name} total = 1; }}"
            ),
            "m",
            &format!("syntax = 'proto3'; package {package}; message {name} {{ {fields} }}"),
        )
    };
    let (old, unrelated) = (
        order("a", "Money", "int64 cents = 1;"),
        "FIELD_NAMED_TYPE_CHANGED #/Order/1",
    );
    for (package, name, fields, expected) in [
        ("b", "Money", "int64 cents = 1;", ""),
        ("b", "Money", "int64 minor = 1; string currency = 2;", ""),
        ("a", "Amount", "int64 cents = 1; string currency = 2;", ""),
        (
            "b",
            "Money",
            "string cents = 1;",
            "FIELD_SCALAR_KIND_CHANGED #/Money/1",
        ),
        ("a", "Weight", "int64 grams = 1;", unrelated),
        ("google.type", "Money", "int64 cents = 1;", unrelated),
    ] {
        let found = refusals(&old, &order(package, name, fields));
        assert_eq!(found.concat(), expected, "{package}.{name} {fields}");
    }
}

#[test]
fn imported_messages_are_compared_where_they_are_used() {
    let order = |path: &str, imported: &str| {
        let text =
            format!("syntax = 'proto3'; import '{path}'; message Order {{ pay.Money total = 1; }}");
        parse_with_reference(
            Format::Protobuf,
            &text,
            path,
            &format!("syntax = 'proto3'; package pay; {imported}"),
        )
    };
    let old = order(
        "money.proto",
        "message Money { int32 cents = 2; } message Unused {}",
    );
    assert!(
        refusals(
            &old,
            &order("moved.proto", "message Money { int64 cents = 2; }")
        )
        .is_empty()
    );
    assert_eq!(
        refusals(
            &old,
            &order("money.proto", "message Money { double cents = 2; }")
        ),
        ["FIELD_SCALAR_KIND_CHANGED #/Money/2"]
    );
}
