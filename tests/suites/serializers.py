"""Writes records with Confluent's serializers, for the suite `decoding`. Its argument is JSON with the settings.

It prints a line of JSON for each topic, with the key and the value that varve must show, and their bytes.
"""

import base64
import datetime
import decimal
import json
import pathlib
import sys
import tempfile

from confluent_kafka import Producer
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import IntegerSerializer, MessageField, SerializationContext
from grpc_tools import protoc

settings = json.loads(sys.argv[1])
registry = SchemaRegistryClient(settings["registry"])
producer = Producer({"bootstrap.servers": settings["brokers"], "log_level": 2})

PROTOBUF_FILES = {
    "place.proto": 'syntax = "proto3"; package shop; message Place { string city = 1; }',
    "carrier.proto": 'syntax = "proto3"; package shop; import "place.proto"; message Carrier { string name = 1; Place depot = 2; }',
    "parcel.proto": """syntax = "proto3"; package shop;
        import "carrier.proto"; import "place.proto"; import "google/protobuf/timestamp.proto";
        message Label { string text = 1; }
        message Parcel {
            enum State { NEW = 0; SENT = 1; }
            message Scan { sint64 change = 1; }
            int64 id = 1; State state = 2; Carrier carrier = 3; repeated Place stops = 4; map<string, int32> sizes = 5;
            google.protobuf.Timestamp sent_at = 6; repeated float weights = 7; bytes seal = 8;
            oneof payer { string account = 9; bool is_free = 10; }
            optional int32 attempts = 11;
        }""",
}


def write(topic, key, value, expected_key, expected_value):
    """A key and a value are each a serializer and its input."""
    key, value = (serialize(data, SerializationContext(topic, field))
                  for (serialize, data), field in ((key, MessageField.KEY), (value, MessageField.VALUE)))
    producer.produce(topic, value, key, partition=0)
    assert producer.flush(60) == 0
    written = {"key": base64.b64encode(key).decode(), "value": base64.b64encode(value).decode()}
    print(json.dumps({"topic": topic, "key": expected_key, "value": expected_value, "bytes": written}))


def register_avro(subject, declaration, *references):
    registry.register_schema(subject, Schema(json.dumps(declaration), "AVRO", list(references)))


def record(name, **fields):
    return {"type": "record", "name": name, "namespace": "shop",
            "fields": [{"name": field, "type": kind} for field, kind in fields.items()]}


def avro():
    register_avro("address", record("Address", city="string"))
    register_avro("customer", record("Customer", who="string", address="shop.Address"),
                  SchemaReference("shop.Address", "address", 1))
    order = record("Order", id="long", customer="shop.Customer", note=["null", "string"],
                   state={"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]},
                   total={"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2},
                   at={"type": "long", "logicalType": "timestamp-millis"},
                   counts={"type": "map", "values": "int"}, weights={"type": "array", "items": "double"},
                   earlier=["null", "Order"])
    schema = Schema(json.dumps(order), "AVRO", [SchemaReference("shop.Customer", "customer", 1)])
    value = {"id": 4711, "customer": {"who": "Zoë", "address": {"city": "Oslo"}}, "note": "<b>fragile</b>", "state": "PAID",
             "total": decimal.Decimal("-12.05"), "at": datetime.datetime(2026, 1, 31, tzinfo=datetime.timezone.utc),
             "counts": {"a": 1, "b": 2}, "weights": [0.5, 2.0], "earlier": None}
    write("orders", (AvroSerializer(registry, '"string"'), "ab"), (AvroSerializer(registry, schema), value),
          "ab", value | {"total": -12.05, "at": 1769817600000})


def protobuf(folder):
    for name, text in PROTOBUF_FILES.items():
        (folder / name).write_text(text)
    included = pathlib.Path(protoc.__file__).parent / "_proto"
    assert protoc.main(["protoc", f"-I{folder}", f"-I{included}", f"--python_out={folder}", *PROTOBUF_FILES]) == 0
    sys.path.insert(0, str(folder))
    from parcel_pb2 import Label, Parcel

    def serialized(message):
        return ProtobufSerializer(type(message), registry), message

    value = {"id": 9007199254740993, "state": "SENT", "carrier": {"name": "Post", "depot": {"city": "Bergen"}},
             "stops": [{"city": "Voss"}, {}], "sizes": {"x": 3}, "weights": [0.25, 1.5], "is_free": True, "attempts": 0}
    parcel = Parcel(**value, sent_at={"seconds": 1769817600}, seal=b"\xff\x00")
    # The map of this serializer appears as a list of messages.
    write("parcels", (IntegerSerializer(), 42), serialized(parcel),
          42, value | {"sent_at": "2026-01-31T00:00:00Z", "seal": "/wA=", "sizes": [{"key": "x", "value": 3}]})
    write("scans", serialized(Label(text="first")), serialized(Parcel.Scan(change=-7)), {"text": "first"}, {"change": -7})


def json_schema():
    def declare(title, kind, **rest):
        return json.dumps({"$schema": "http://json-schema.org/draft-07/schema#", "title": title, "type": kind, **rest})

    # Karapace has no references for JSON Schema.
    if settings["name"] == "karapace":
        schema = declare("Payment", "object", properties={"amount": {"type": "number"}})
    else:
        registry.register_schema("amount", Schema(declare("Amount", "number"), "JSON"))
        schema = Schema(declare("Payment", "object", properties={"amount": {"$ref": "amount.json"}}), "JSON",
                        [SchemaReference("amount.json", "amount", 1)])
    key = JSONSerializer(declare("Payer", "string"), registry)
    write("payments", (key, "ann"), (JSONSerializer(schema, registry), {"amount": 9.5}), "ann", {"amount": 9.5})


avro()
with tempfile.TemporaryDirectory() as temporary:
    protobuf(pathlib.Path(temporary))
json_schema()
