"""The records of the matrix, and the serializers that write them.

A family has two topics. In `FAMILY`, each record sets the columns of one type and leaves all others null. In
`FAMILY-times`, each record has the field `happened`, with a schema for each type of date or timestamp.
"""

import base64
import importlib
import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Any

import catalog
from catalog import Sample, Type
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.confluent import meta_pb2
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

Row = dict[str, Any]
Serializer = Callable[[Row, SerializationContext], bytes]
TIME = "happened"
CONFLUENT = "io.confluent.connect."


@dataclass(frozen=True)
class Column:
    name: str
    type: Type
    # Protobuf's field number.
    number: int
    # A struct with the type as a field, in an array and in a map.
    is_nested: bool = False
    alias: str = ""


@dataclass(frozen=True)
class Cell:
    """A record. Its index in its topic is its offset and its `id`."""

    type: Type
    label: str
    shape: str
    column: Column

    @property
    def sample(self) -> Sample:
        return self.type.samples[self.label]


@dataclass(frozen=True)
class Family:
    name: str
    types: list[Type]
    converter: dict[str, str]
    serializer: Callable[[Any, list[Column]], Serializer]
    untyped: tuple[Type, ...] = ()

    @property
    def is_json(self) -> bool:
        return "json" in self.name


def columns(types: list[Type], version: int) -> Iterator[Column]:
    """Version 2 renames the first column of each type and adds one."""
    for index, each in enumerate(types):
        name, number = "c_" + each.name.lower().replace("-", "_"), 3 * index + 2
        yield Column(name, each, number) if version == 1 else Column(f"{name}_renamed", each, number, alias=name)
        yield Column(f"{name}_nested", each, number + 1, is_nested=True)
        if version == 2:
            yield Column(f"{name}_added", each, number + 2)


def value_batches(family: Family) -> Iterator[tuple[list[Column], list[Cell]]]:
    old, new = (list(columns(family.types, version)) for version in (1, 2))
    shapes = {False: "field", True: "nested"}
    yield old, [Cell(c.type, label, shapes[c.is_nested], c) for c in old for label in c.type.samples]
    yield new, [Cell(c.type, "usual", "renamed" if c.alias else "added", c) for c in new if not c.is_nested]
    # A producer that has not been upgraded.
    yield old, [Cell(c.type, "usual", "old", c) for c in old if not c.is_nested]


def time_batches(family: Family) -> Iterator[tuple[list[Column], list[Cell]]]:
    for each in (*family.types, *family.untyped):
        if each.kind in ("date", "timestamp"):
            column = Column(TIME, each, 2)
            yield [column], [Cell(each, label, "field", column) for label in each.samples]


def row(family: Family, offset: int, cell: Cell) -> Row:
    value = cell.sample.carried if cell.sample.given is None else cell.sample.given
    if cell.column.is_nested:
        # Protobuf's repeated fields have no null.
        value = {"one": value, "many": [value] if "protobuf" in family.name else [value, None], "by": {"k": value}}
    return {"id": offset, cell.column.name: value}


def avro_serializer(registry: Any, of: list[Column]) -> Serializer:
    defined: set[str] = set()

    def nullable(schema: Any) -> list[Any]:
        if isinstance(schema, dict) and "name" in schema:
            if schema["name"] in defined:
                return ["null", schema["name"]]
            defined.add(schema["name"])
        return ["null", *schema] if isinstance(schema, list) else ["null", schema]

    def declare(column: Column) -> Row:
        schema = column.type.schema
        if column.is_nested:
            one, items, values = (nullable(schema) for _ in range(3))
            inner = {"one": one, "many": {"type": "array", "items": items}, "by": {"type": "map", "values": values}}
            fields = [{"name": name, "type": each} for name, each in inner.items()]
            schema = {"type": "record", "name": column.name.title(), "fields": fields}
        aliases = {"aliases": [column.alias]} if column.alias else {}
        return {"name": column.name, "type": nullable(schema), "default": None} | aliases

    schema = {"type": "record", "name": "Row", "fields": [{"name": "id", "type": "int"}, *map(declare, of)]}
    serializer: Serializer = AvroSerializer(registry, json.dumps(schema))
    return serializer


def connect_as_avro(schema: Row) -> Row:
    """As Confluent's AvroConverter writes it."""
    base, name = schema["type"], schema.get("name", "")
    avro: Row = {"type": {"int8": "int", "int16": "int", "int32": "int", "int64": "long"}.get(base, base)}
    avro |= {f"connect.{key}": schema[key] for key in ("name", "version", "parameters") if key in schema}
    if base in ("int8", "int16"):
        avro["connect.type"] = base
    if base == "struct":
        fields = [{"name": each["field"], "type": connect_as_avro(each)} for each in schema["fields"]]
        avro |= {"type": "record", "name": name, "fields": fields}
    logical = {"Date": "date", "Time": "time-millis", "Timestamp": "timestamp-millis", "Decimal": "decimal"}
    if simple := logical.get(name.removeprefix("org.apache.kafka.connect.data.")):
        avro["logicalType"] = simple
    if simple == "decimal":
        avro |= {"scale": int(schema["parameters"]["scale"])}
        avro |= {"precision": int(schema["parameters"]["connect.decimal.precision"])}
    return avro


def connect_as_json_schema(schema: Row) -> Row:
    """As Confluent's JsonSchemaConverter writes it, with decimals in Base64."""
    base = schema["type"]
    words = {"name": "title", "version": "connect.version", "parameters": "connect.parameters"}
    result = {word: schema[key] for key, word in words.items() if key in schema}
    if base == "struct":
        properties = {each["field"]: connect_as_json_schema(each) for each in schema["fields"]}
        return result | {"type": "object", "properties": properties}
    if base in ("boolean", "string"):
        return result | {"type": base}
    kind = {"bytes": "string", "float": "number", "double": "number"}.get(base, "integer")
    return result | {"type": kind, "connect.type": {"float": "float32", "double": "float64"}.get(base, base)}


def as_json(value: Any) -> Any:
    return json.loads(json.dumps(value, default=lambda data: base64.b64encode(data).decode()))


def json_schema_serializer(registry: Any, of: list[Column]) -> Serializer:
    def declare(column: Column) -> Row:
        one = column.type.schema
        if not column.is_nested:
            return dict(one)
        nullable = {"oneOf": [{"type": "null"}, *one.get("oneOf", [one])]}
        many, by = {"type": "array", "items": nullable}, {"type": "object", "additionalProperties": nullable}
        return {"type": "object", "properties": {"one": one, "many": many, "by": by}}

    properties = {"id": {"type": "integer"}} | {column.name: declare(column) for column in of}
    serialize = JSONSerializer(json.dumps({"title": "Row", "type": "object", "properties": properties}), registry)
    return lambda value, context: serialize(as_json(value), context)


def envelope_serializer(_registry: Any, of: list[Column]) -> Serializer:
    def declare(column: Column) -> Row:
        schema = one = column.type.schema | {"optional": True}
        if column.is_nested:
            many = {"field": "many", "type": "array", "items": one}
            by = {"field": "by", "type": "map", "keys": {"type": "string"}, "values": one}
            schema = {"type": "struct", "optional": True, "fields": [one | {"field": "one"}, many, by]}
        return dict(schema, field=column.name)

    schema = {"type": "struct", "name": "Row", "fields": [{"field": "id", "type": "int32"}, *map(declare, of)]}
    return lambda value, _: json.dumps({"schema": schema, "payload": as_json(value)}).encode()


def protobuf_serializer(registry: Any, of: list[Column]) -> Serializer:
    field_type, pool = descriptor_pb2.FieldDescriptorProto, descriptor_pool.DescriptorPool()
    modules = [f"google.protobuf.{name}" for name in ("any", "duration", "field_mask", "timestamp", "wrappers")]
    modules += [f"google.type.{name}" for name in ("date", "money", "timeofday")]
    modules += [f"confluent_kafka.schema_registry.confluent.{name}" for name in ("meta", "type.decimal")]
    imports = [importlib.import_module(f"{name}_pb2").DESCRIPTOR for name in modules]
    for each in (descriptor_pb2.DESCRIPTOR, *imports):
        pool.AddSerializedFile(each.serialized_pb)
    file = descriptor_pb2.FileDescriptorProto(name="row.proto", package="matrix", dependency=[i.name for i in imports])
    file.enum_type.add(name="State", value=[{"name": "NEW", "number": 0}, {"name": "PAID", "number": 1}])

    def add(
        message: Any, name: str, number: int, type_name: str, options: dict[str, str], label: str = "OPTIONAL"
    ) -> None:
        added = message.field.add(name=name, number=number, label=f"LABEL_{label}")
        if "." not in type_name:
            added.type = getattr(field_type, f"TYPE_{type_name.upper()}")
        else:
            added.type = field_type.TYPE_ENUM if type_name == "matrix.State" else field_type.TYPE_MESSAGE
            added.type_name = f".{type_name}"
        if options:
            added.options.Extensions[meta_pb2.field_meta].params.update(options)

    root = file.message_type.add(name="Row")
    add(root, "id", 1, "int32", {})
    for column in of:
        type_name, options = column.type.schema, column.type.options
        if column.is_nested:
            nested = file.message_type.add(name=f"Nested{column.number}")
            entry = nested.nested_type.add(name="ByEntry")
            add(entry, "key", 1, "string", {})
            add(entry, "value", 2, type_name, options)
            # A map's value can have no options, so Confluent's converter declares such an entry as a message.
            if not options:
                entry.options.map_entry = True
            add(nested, "one", 1, type_name, options)
            add(nested, "many", 2, type_name, options, "REPEATED")
            add(nested, "by", 3, f"matrix.{nested.name}.ByEntry", {}, "REPEATED")
            type_name, options = f"matrix.{nested.name}", {}
        add(root, column.name, column.number, type_name, options)
    pool.Add(file)
    message = message_factory.GetMessageClass(pool.FindMessageTypeByName("matrix.Row"))
    serialize = ProtobufSerializer(message, registry)
    entries = {column.name for column in of if column.is_nested and column.type.options}

    def write(value: Row, context: SerializationContext) -> bytes:
        for name in entries & value.keys():
            value[name]["by"] = [{"key": key, "value": item} for key, item in value[name]["by"].items()]
        return bytes(serialize(message(**value), context))

    return write


def families(registry_url: str) -> list[Family]:
    def converter(name: str, **keys: str) -> dict[str, str]:
        more = {f"value.converter.{key.replace('_', '.')}": value for key, value in keys.items()}
        return {"value.converter": CONFLUENT + name, "value.converter.schema.registry.url": registry_url} | more

    def connect(convert: Callable[[Row], Row]) -> list[Type]:
        return [replace(each, schema=convert(each.schema)) for each in catalog.connect_types()]

    avro, protobuf = converter("avro.AvroConverter"), "protobuf.ProtobufConverter"
    exact = converter(protobuf, struct_for_times="true", uint64_handling_mode="decimal")
    envelope = {"value.converter": "org.apache.kafka.connect.json.JsonConverter"}
    json_types = catalog.json_schema_types() + connect(connect_as_json_schema)
    return [
        Family("avro", catalog.avro_types(), avro, avro_serializer, tuple(catalog.untyped_times())),
        Family("connect-avro", connect(connect_as_avro), avro, avro_serializer),
        Family(
            "connect-json", connect(dict), envelope | {"value.converter.schemas.enable": "true"}, envelope_serializer
        ),
        Family("json-schema", json_types, converter("json.JsonSchemaConverter"), json_schema_serializer),
        Family("protobuf", catalog.protobuf_types(structs=False), converter(protobuf), protobuf_serializer),
        Family("protobuf-structs", catalog.protobuf_types(structs=True), exact, protobuf_serializer),
    ]
