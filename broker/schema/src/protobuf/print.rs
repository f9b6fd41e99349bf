//! Prints a file as `.proto` text.
//!
//! The text depends only on what survives both a descriptor and Confluent's formatting: type names are absolute,
//! options are sorted, oneofs follow the other fields, and enums follow messages. Messages keep their order.

use std::collections::{BTreeMap, HashSet};

use prost_reflect::{
    DynamicMessage, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, Kind, MessageDescriptor,
    ServiceDescriptor, prost_types::field_descriptor_proto::Label,
};

use super::{
    ProtobufSchema,
    field::Field,
    syntax::is_proto3,
    values::{self, literal, quote},
};
use crate::Form;

const MAX_FIELD_NUMBER: i32 = (1 << 29) - 1;

impl ProtobufSchema {
    pub(crate) fn print(&self, form: Form) -> String {
        let mut printer = Printer {
            schema: self,
            form,
            out: String::new(),
            depth: 0,
            new_section: false,
            inline: HashSet::new(),
        };
        printer.file();
        printer.out
    }
}

struct Printer<'a> {
    schema: &'a ProtobufSchema,
    form: Form,
    out: String,
    depth: usize,
    /// Whether an empty line precedes the next statement.
    new_section: bool,
    /// The full names of the map entries and groups that are printed as part of their field.
    inline: HashSet<String>,
}

impl Printer<'_> {
    fn line(&mut self, text: &str) {
        ottla_budget::check();
        if std::mem::take(&mut self.new_section) && !self.out.ends_with("{\n") {
            self.out.push('\n');
        }
        self.out
            .extend(std::iter::repeat_n("  ", self.depth).chain([text, "\n"]));
    }

    fn block(&mut self, head: &str, body: impl FnOnce(&mut Self)) {
        self.line(&format!("{head} {{"));
        self.depth += 1;
        body(self);
        self.depth -= 1;
        self.new_section = false;
        self.line("}");
    }

    fn file(&mut self) {
        let file = &self.schema.file;
        self.line(&format!(
            "syntax = \"proto{}\";",
            if is_proto3(file) { 3 } else { 2 }
        ));
        if !file.package_name().is_empty() {
            self.line(&format!("package {};", file.package_name()));
        }
        self.new_section = true;
        let mut imports = self.schema.imports.clone();
        self.form.order(&mut imports, |import| import.name.clone());
        imports.sort_by_key(|import| import.public);
        for import in imports {
            self.line(&format!(
                "import {}{};",
                if import.public { "public " } else { "" },
                quote(&import.name)
            ));
        }
        self.option_statements(file.package_name(), &file.options());
        self.declarations(
            file.messages().collect(),
            file.enums().collect(),
            file.extensions().collect(),
        );
        self.new_section = true;
        for service in file.services() {
            self.block(&format!("service {}", service.name()), |printer| {
                printer.service(&service)
            });
        }
    }

    fn declarations(
        &mut self,
        messages: Vec<MessageDescriptor>,
        enums: Vec<EnumDescriptor>,
        mut extensions: Vec<ExtensionDescriptor>,
    ) {
        self.form
            .order(&mut extensions, ExtensionDescriptor::number);
        let mut extended = BTreeMap::<_, Vec<_>>::new();
        for extension in extensions {
            let target = extension.containing_message().full_name().to_owned();
            let field = Field::Extension(extension);
            self.inline
                .extend(field.group().map(|group| group.full_name().to_owned()));
            extended.entry(target).or_default().push(field);
        }
        self.new_section = true;
        for message in messages {
            if !self.inline.contains(message.full_name()) {
                self.block(&format!("message {}", message.name()), |printer| {
                    printer.message(&message)
                });
            }
        }
        for enumeration in enums {
            self.block(&format!("enum {}", enumeration.name()), |printer| {
                printer.enumeration(&enumeration)
            });
        }
        self.new_section = true;
        for (target, fields) in extended {
            self.block(&format!("extend .{target}"), |printer| {
                fields.iter().for_each(|field| printer.field(field))
            });
        }
    }

    /// The canonical form spells out a map entry that precedes another message, to keep that message's index.
    fn choose_inline(&mut self, message: &MessageDescriptor, children: &[MessageDescriptor]) {
        let name = |message: MessageDescriptor| message.full_name().to_owned();
        let fields = || {
            message
                .fields()
                .map(Field::Member)
                .chain(message.child_extensions().map(Field::Extension))
        };
        self.inline
            .extend(fields().filter_map(|field| field.group()).map(name));
        let mut entries: HashSet<_> = fields()
            .filter_map(|field| field.standard_map_entry())
            .map(name)
            .collect();
        for child in children.iter().rev() {
            self.inline.extend(entries.take(child.full_name()));
            if self.form == Form::Canonical && !self.inline.contains(child.full_name()) {
                break;
            }
        }
    }

    fn message(&mut self, message: &MessageDescriptor) {
        let proto = message.descriptor_proto();
        let children: Vec<_> = message.child_messages().collect();
        self.choose_inline(message, &children);
        self.ranges(
            "reserved",
            proto
                .reserved_range
                .iter()
                .map(|range| (range.start(), range.end().saturating_sub(1))),
            MAX_FIELD_NUMBER,
        );
        self.reserved_names(&proto.reserved_name);
        self.option_statements(message.full_name(), &message.options());
        let fields = proto
            .field
            .iter()
            .filter(|field| field.oneof_index.is_none() || field.proto3_optional());
        self.fields(
            fields
                .filter_map(|field| message.get_field_by_name(field.name()))
                .collect(),
        );
        self.new_section = true;
        let mut oneofs: Vec<_> = message
            .oneofs()
            .filter(|oneof| !oneof.is_synthetic())
            .collect();
        self.form.order(&mut oneofs, |oneof| {
            oneof.fields().map(|field| field.number()).min()
        });
        for oneof in oneofs {
            self.block(&format!("oneof {}", oneof.name()), |printer| {
                printer.option_statements(oneof.full_name(), &oneof.options());
                printer.fields(oneof.fields().collect());
            });
        }
        self.ranges(
            "extensions",
            proto
                .extension_range
                .iter()
                .map(|range| (range.start(), range.end().saturating_sub(1))),
            MAX_FIELD_NUMBER,
        );
        self.declarations(
            children,
            message.child_enums().collect(),
            message.child_extensions().collect(),
        );
    }

    fn fields(&mut self, mut fields: Vec<FieldDescriptor>) {
        self.form.order(&mut fields, FieldDescriptor::number);
        for field in fields {
            self.field(&Field::Member(field));
        }
    }

    fn field(&mut self, field: &Field) {
        let proto = field.field_descriptor_proto();
        let mut options = Vec::new();
        if proto.default_value.is_some() {
            options.push(format!(
                "default = {}",
                literal(&field.default_value(), &field.kind())
            ));
        }
        options.extend(
            field
                .custom_json_name()
                .map(|name| format!("json_name = {}", quote(name))),
        );
        options.extend(self.options(field.full_name(), &field.options()));
        let tail = format!("= {}{}", proto.number(), bracketed(&options));
        let label = match proto.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            _ if proto.proto3_optional() => "optional ",
            _ if proto.oneof_index.is_none() && !is_proto3(&self.schema.file) => "optional ",
            _ => "",
        };
        if let Some(group) = field.group() {
            self.block(
                &format!("{label}group {} {tail}", group.name()),
                |printer| printer.message(&group),
            );
        } else if let Some(entry) = field
            .standard_map_entry()
            .filter(|entry| self.inline.contains(entry.full_name()))
        {
            let [key, value] = [entry.map_entry_key_field(), entry.map_entry_value_field()]
                .map(|part| type_name(part.kind()));
            self.line(&format!("map<{key}, {value}> {} {tail};", field.name()));
        } else {
            self.line(&format!(
                "{label}{} {} {tail};",
                type_name(field.kind()),
                field.name()
            ));
        }
    }

    fn enumeration(&mut self, enumeration: &EnumDescriptor) {
        let proto = enumeration.enum_descriptor_proto();
        self.ranges(
            "reserved",
            proto
                .reserved_range
                .iter()
                .map(|range| (range.start(), range.end())),
            i32::MAX,
        );
        self.reserved_names(&proto.reserved_name);
        self.option_statements(enumeration.full_name(), &enumeration.options());
        let mut values: Vec<_> = proto
            .value
            .iter()
            .filter_map(|value| enumeration.get_value_by_name(value.name()))
            .collect();
        // The first value is the default, so it stays first.
        self.form
            .order(values.get_mut(1..).unwrap_or_default(), |value| {
                value.number()
            });
        for value in values {
            let options = bracketed(&self.options(value.full_name(), &value.options()));
            self.line(&format!("{} = {}{options};", value.name(), value.number()));
        }
    }

    fn service(&mut self, service: &ServiceDescriptor) {
        self.option_statements(service.full_name(), &service.options());
        let argument = |stream, message: MessageDescriptor| {
            format!(
                "({}.{})",
                if stream { "stream " } else { "" },
                message.full_name()
            )
        };
        for method in service.methods() {
            let input = argument(method.is_client_streaming(), method.input());
            let output = argument(method.is_server_streaming(), method.output());
            let head = format!("rpc {} {input} returns {output}", method.name());
            if self
                .options(method.full_name(), &method.options())
                .is_empty()
            {
                self.line(&format!("{head};"));
            } else {
                self.block(&head, |printer| {
                    printer.option_statements(method.full_name(), &method.options())
                });
            }
        }
    }

    fn ranges(&mut self, keyword: &str, inclusive: impl Iterator<Item = (i32, i32)>, max: i32) {
        let mut ranges: Vec<_> = inclusive.collect();
        self.form.order(&mut ranges, |range| *range);
        self.new_section = true;
        for (start, end) in ranges {
            self.line(&match end {
                _ if end == start => format!("{keyword} {start};"),
                _ if end >= max => format!("{keyword} {start} to max;"),
                _ => format!("{keyword} {start} to {end};"),
            });
        }
    }

    fn reserved_names(&mut self, names: &[String]) {
        let mut names: Vec<_> = names.iter().collect();
        self.form.order(&mut names, |name| *name);
        for name in names {
            self.line(&format!("reserved {};", quote(name)));
        }
    }

    fn options(&self, element: &str, declared: &DynamicMessage) -> Vec<String> {
        let mut options = values::options(declared);
        options.extend(
            self.schema
                .undeclared
                .get(element)
                .into_iter()
                .flatten()
                .cloned(),
        );
        options.sort_by(|a, b| a.0.cmp(&b.0));
        options
            .iter()
            .map(|(name, value)| format!("{name} = {value}"))
            .collect()
    }

    fn option_statements(&mut self, element: &str, declared: &DynamicMessage) {
        self.new_section = true;
        for option in self.options(element, declared) {
            self.line(&format!("option {option};"));
        }
        self.new_section = true;
    }
}

fn bracketed(options: &[String]) -> String {
    if options.is_empty() {
        String::new()
    } else {
        format!(" [{}]", options.join(", "))
    }
}

fn type_name(kind: Kind) -> String {
    match kind {
        Kind::Message(message) => format!(".{}", message.full_name()),
        Kind::Enum(enumeration) => format!(".{}", enumeration.full_name()),
        // The debug form of a scalar is its keyword.
        scalar => format!("{scalar:?}"),
    }
}
