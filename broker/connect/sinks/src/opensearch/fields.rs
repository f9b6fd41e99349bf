//! The fields of a schema that an existing mapping lacks. A field that is mapped is never changed.

use serde_json::{Map, Value, json};

use super::mapping::TEMPLATES;

/// The mapping that adds them, if there are any. It leaves out the fields for which the existing one has its own
/// rules: a `dynamic` other than true, or a dynamic template.
pub fn missing(wanted: &Value, existing: &Value) -> Option<Value> {
    let fields = missing_fields(wanted, existing);
    fn name(template: &Value) -> Option<&String> {
        template.as_object()?.keys().next()
    }
    let is_new = |new: &&Value| templates(existing).all(|old| name(old) != name(new));
    let new = Vec::from_iter(templates(wanted).filter(is_new));
    // In these modes a dynamic template would admit fields that the owner keeps out.
    let is_restricted = existing["dynamic"]
        .as_str()
        .is_some_and(|mode| mode.ends_with("_allow_templates"));
    if new.is_empty() || is_restricted {
        return fields;
    }
    // The server replaces the whole list. The first template that matches applies, so existing ones stay ahead.
    let mut mapping = fields.unwrap_or_else(|| json!({}));
    mapping[TEMPLATES] = templates(existing).chain(new).cloned().collect();
    Some(mapping)
}

fn templates(mapping: &Value) -> impl Iterator<Item = &Value> {
    mapping[TEMPLATES].as_array().into_iter().flatten()
}

fn missing_fields(wanted: &Value, existing: &Value) -> Option<Value> {
    let templates = templates(existing)
        .filter_map(Value::as_object)
        .flat_map(Map::values);
    // A strict mapping without fields accepts nothing, so it is meant to get those of the first schema.
    let is_blank = existing.get("properties").is_none() && existing["dynamic"] == "strict";
    let existing = if is_blank { &Value::Null } else { existing };
    added(wanted, existing, "", true, &Vec::from_iter(templates))
}

fn properties(mapping: &Value) -> impl Iterator<Item = (&String, &Value)> {
    mapping["properties"].as_object().into_iter().flatten()
}

/// The server reads the dots in a name as objects.
pub fn property<'a>(mapping: &'a Value, name: &str) -> &'a Value {
    let names = name.split('.');
    names.fold(mapping, |mapping, name| &mapping["properties"][name])
}

fn added(
    wanted: &Value,
    existing: &Value,
    path: &str,
    is_dynamic: bool,
    templates: &[&Value],
) -> Option<Value> {
    let kind = existing["type"].as_str().unwrap_or("object");
    if !matches!(kind, "object" | "nested") || existing["enabled"] == false {
        return None;
    }
    let dynamic = existing.get("dynamic");
    let is_dynamic = dynamic.map_or(is_dynamic, |is| *is == true || *is == "true");
    let field = |(name, field): (&String, &Value)| {
        let (found, path) = (property(existing, name), format!("{path}{name}"));
        if found.is_null() && !is_dynamic {
            return None;
        }
        if found.is_null()
            && let Some(template) = templates.iter().find(|t| selects(t, &path, field))
        {
            return Some((name.clone(), by_template(template, field)?));
        }
        let new = match field.get("properties") {
            Some(_) => added(field, found, &format!("{path}."), is_dynamic, templates)?,
            None => found.is_null().then(|| field.clone())?,
        };
        Some((name.clone(), new))
    };
    let fields: Map<_, _> = properties(wanted).filter_map(field).collect();
    match kind {
        _ if fields.is_empty() => None,
        "nested" => Some(json!({"type": kind, "properties": fields})),
        _ => Some(json!({"properties": fields})),
    }
}

/// The mapping that the dynamic template gives a field of a logical type. It is added in advance, because the notation
/// of the first value depends on it. `None` leaves the field to the server.
fn by_template(template: &Value, field: &Value) -> Option<Value> {
    let kind = field["type"]
        .as_str()
        .filter(|kind| ["date", "double", "keyword"].contains(kind))?;
    let text = template["mapping"]
        .to_string()
        .replace("{dynamic_type}", kind);
    if template["match_pattern"] == "regex" || text.contains("{name}") {
        return None;
    }
    let mut mapping: Map<String, Value> = serde_json::from_str(&text).ok()?;
    mapping.entry("type").or_insert(kind.into());
    Some(mapping.into())
}

/// The mapping that the index's dynamic templates will give a field of a logical type at this path.
pub fn predicted(index: &Value, path: &str, field: &Value) -> Option<Value> {
    let mut all = templates(index)
        .filter_map(Value::as_object)
        .flat_map(Map::values);
    by_template(all.find(|template| selects(template, path, field))?, field)
}

/// Whether the dynamic template applies to the field.
fn selects(template: &Value, path: &str, field: &Value) -> bool {
    let detected = match field["type"].as_str().unwrap_or("object") {
        "text" | "keyword" | "binary" => "string",
        "byte" | "short" | "integer" => "long",
        "float" => "double",
        same => same,
    };
    let name = path.rsplit('.').next().unwrap_or(path);
    let is_match = |key: &str, text: &str| {
        let pattern = template[key].as_str()?;
        Some(
            match template["match_pattern"] == "regex" && key != "match_mapping_type" {
                // Java's syntax is not evaluated, so the field is left to the server.
                true => !key.ends_with("unmatch"),
                false => is_glob_match(pattern, text),
            },
        )
    };
    let required = [
        ("match_mapping_type", detected),
        ("match", name),
        ("path_match", path),
    ];
    let excluded = [("unmatch", name), ("path_unmatch", path)];
    required
        .into_iter()
        .all(|(key, text)| is_match(key, text) != Some(false))
        && excluded
            .into_iter()
            .all(|(key, text)| is_match(key, text) != Some(true))
}

fn is_glob_match(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = text
        .strip_prefix(start)
        .and_then(|text| text.strip_suffix(end));
    let mut parts = middle.split('*');
    inner
        .and_then(|inner| parts.try_fold(inner, |left, part| Some(left.split_once(part)?.1)))
        .is_some()
}

/// Without the fields that the index has with another type. Documents are written for the types of that index, so the
/// next one must not differ, except that a guessed `float` becomes a `double`.
pub fn agreeing(wanted: &Value, index: &Value) -> Value {
    let field = |(name, field): (&String, &Value)| {
        let found = property(index, name);
        let is_widened = found["type"] == "float" && field["type"] == "double";
        let agrees = found.is_null() || is_widened || found["type"] == field["type"];
        agrees.then(|| match field.get("properties") {
            Some(_) => (name.clone(), agreeing(field, found)),
            None => (name.clone(), field.clone()),
        })
    };
    let mut mapping = json!({"properties": Map::from_iter(properties(wanted).filter_map(field))});
    if let Some(templates) = wanted.get(TEMPLATES) {
        mapping[TEMPLATES] = templates.clone();
    }
    mapping
}

/// Adds the result of [`missing`].
pub fn add(mapping: &mut Value, missing: &Value) {
    if let Some(templates) = missing.get(TEMPLATES) {
        mapping[TEMPLATES] = templates.clone();
    }
    for (name, field) in properties(missing) {
        match &mut mapping["properties"][name] {
            found @ Value::Null => *found = field.clone(),
            found => add(found, field),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(fields: Value) -> Value {
        json!({ "properties": fields })
    }

    #[test]
    fn only_fields_without_a_mapping_or_a_rule_are_added() {
        let (long, text) = (json!({"type": "long"}), json!({"type": "text"}));
        let inner = object(json!({"n": long, "s": text}));
        let wanted = object(json!({"id": long, "a.b": long, "in": inner}));
        let known = |inner: Value| {
            object(json!({"id": text, "a": object(json!({"b": text})), "in": inner}))
        };
        let with = |key: &str, value: Value| {
            let mut mapping = known(json!({"type": "object"}));
            mapping[key] = value;
            mapping
        };
        let template = |rule: Value| with("dynamic_templates", json!([{ "rule": rule }]));
        let only_n = Some(object(json!({"n": long})));
        for (existing, expected) in [
            (known(inner.clone()), None),
            (known(object(json!({"s": long}))), only_n.clone()),
            (known(json!({"type": "flat_object"})), None),
            (known(json!({"type": "object", "enabled": false})), None),
            (
                known(json!({"type": "nested", "properties": {"s": text}})),
                Some(json!({"type": "nested", "properties": {"n": long}})),
            ),
            (with("dynamic", "strict".into()), None),
            (with("dynamic", false.into()), None),
            (
                template(json!({"match_mapping_type": "string"})),
                only_n.clone(),
            ),
            (
                template(json!({"path_match": "i*.*", "unmatch": "n"})),
                only_n,
            ),
            (template(json!({"match": "*_at"})), Some(inner.clone())),
        ] {
            let expected = expected.map(|inner| object(json!({ "in": inner })));
            let found = missing(&wanted, &existing);
            assert_eq!(found, expected, "{existing}");
            let mut extended = existing.clone();
            add(&mut extended, &found.unwrap_or_default());
            assert_eq!(missing(&wanted, &extended), None, "{existing}");
        }
        assert_eq!(
            missing(&wanted, &json!({"dynamic": "strict"})),
            Some(wanted)
        );
    }

    #[test]
    fn the_rules_of_a_mapping_without_fields_apply() {
        let wanted = object(json!({"s": {"type": "text"}}));
        let keywords = json!({TEMPLATES: [{"strings": {"match_mapping_type": "string"}}]});
        assert_eq!(missing(&wanted, &keywords), None);
        assert_eq!(missing(&wanted, &json!({"dynamic": "false"})), None);
    }

    #[test]
    fn a_date_gets_the_mapping_of_its_dynamic_template() {
        let wanted = object(json!({"paid_at": {"type": "date"}}));
        let nanos = json!({"type": "date_nanos"});
        let existing = json!({TEMPLATES: [{"times": {"match": "*_at", "mapping": nanos}}]});
        assert_eq!(
            missing(&wanted, &existing),
            Some(object(json!({"paid_at": nanos})))
        );
    }

    #[test]
    fn dynamic_templates_follow_the_existing_ones() {
        let (theirs, ours) = (
            json!({"theirs": {"match": "x"}}),
            json!({"ours": {"match": "y"}}),
        );
        let mut existing = json!({TEMPLATES: [theirs]});
        let wanted = json!({TEMPLATES: [ours], "properties": {"id": {"type": "long"}}});
        let found = missing(&wanted, &existing).unwrap();
        assert_eq!(found[TEMPLATES], json!([theirs, ours]));
        add(&mut existing, &found);
        assert_eq!(missing(&wanted, &existing), None);
    }

    #[test]
    fn a_template_does_not_contradict_its_index() {
        let of = |kind: &str| json!({ "type": kind });
        let wanted = object(json!({"at": of("date"), "price": of("double"), "new": of("date")}));
        let index = object(json!({"at": of("long"), "price": of("float")}));
        let expected = object(json!({"price": of("double"), "new": of("date")}));
        assert_eq!(agreeing(&wanted, &index), expected);
    }
}
