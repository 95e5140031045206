//! Hostile schemas and records. `tests/integration/src/security/schemas.rs` has those of real serializers.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::prost::Message as _;
use prost_reflect::prost::encoding::encode_varint;
use serde_json::{Value, json};

use super::*;
use crate::limits::{AVRO_RECORD_DEPTH_MAX, DEPTH_MAX, REFERENCES_MAX, SCHEMA_MEMORY_BYTES_MAX};

/// Three quarters of what a thread of the broker has.
const STACK_BYTES: usize = 3 << 19;

/// `expected` is the JSON, or a part of the error.
#[track_caller]
fn check(
    kind: &str,
    text: &str,
    references: &[Source],
    payload: &[u8],
    expected: Result<&str, &str>,
) {
    let decode = || {
        let mut budget = Budget::new(SCHEMA_MEMORY_BYTES_MAX);
        Schema::parse(kind, text, references, &mut budget)?.decode(payload)
    };
    let found = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
        thread.spawn_scoped(scope, decode).unwrap().join().unwrap()
    });
    match (found.map_err(|error| error.to_string()), expected) {
        (Err(error), Err(part)) if error.contains(part) => {}
        (found, _) => assert_eq!(found.as_deref().map_err(String::as_str), expected),
    }
}

#[track_caller]
fn check_avro(schema: &Value, payload: &[u8], expected: Result<&str, &str>) {
    check("AVRO", &schema.to_string(), &[], payload, expected);
}

/// `payload` is the first message of the file.
#[track_caller]
fn check_protobuf(text: &str, payload: &[u8], expected: Result<&str, &str>) {
    check("PROTOBUF", text, &[], &[&[0], payload].concat(), expected);
}

fn varint(number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_varint(number as u64, &mut bytes);
    bytes
}

/// A positive number in Avro.
fn long(number: usize) -> Vec<u8> {
    varint(2 * number)
}

fn record(name: &str, field: Value) -> Value {
    json!({ "type": "record", "name": name, "fields": [{ "name": "a", "type": field }] })
}

fn nested(open: &str, center: &str, close: &str, depth: usize) -> String {
    [&open.repeat(depth), center, &close.repeat(depth)].concat()
}

#[test]
fn avro_shows_values_that_json_lacks() {
    let decimal = json!({ "type": "fixed", "name": "F", "size": 2, "logicalType": "decimal", "precision": 4, "scale": 3 });
    check_avro(&decimal, &[0xff, 0xfb], Ok("-0.005"));
    check_avro(&json!("float"), &f32::NAN.to_le_bytes(), Ok("\"NaN\""));
    check_avro(&json!("float"), &0.1_f32.to_le_bytes(), Ok("0.1"));
    check_avro(&json!("bytes"), b"\xff\0", Ok("\"/wA=\""));
    check_avro(&json!({ "type": "string", "logicalType": "uuid" }), b"\x02x", Ok("\"x\""));
    let wrong_default = json!({ "type": "record", "name": "R", "fields": [{ "name": "a", "type": "int", "default": "" }] });
    check_avro(&wrong_default, &[2], Ok(r#"{"a":1}"#));
    check_avro(&json!("int"), &[2, 2], Err("1 bytes follow"));
}

#[test]
fn avro_limits_the_depth_of_a_record() {
    let list = record("List", json!(["null", "List"]));
    // The record, the union and the reference are one level each.
    let depth = AVRO_RECORD_DEPTH_MAX / 3;
    let items = |count| [vec![2; count - 1], vec![0]].concat();
    check_avro(&list, &items(depth), Ok(&nested(r#"{"a":"#, "null", "}", depth)));
    check_avro(&list, &items(100_000), Err("nested deeper than 32"));
    check_avro(&record("Endless", json!("Endless")), &[], Err("nested deeper than 32"));
}

#[test]
fn avro_limits_the_depth_of_a_schema() {
    let arrays = |depth| nested(r#"{"type":"array","items":"#, "\"int\"", "}", depth);
    check("AVRO", &arrays(DEPTH_MAX), &[], &[0], Ok("[]"));
    check("AVRO", &arrays(DEPTH_MAX + 1), &[], &[0], Err("nested deeper"));
    check("AVRO", &arrays(10_000), &[], &[0], Err("recursion limit"));
    let records =
        (0..DEPTH_MAX / 2).fold(json!("null"), |inner, index| record(&format!("R{index}"), inner));
    check_avro(&records, &[], Err("nested deeper than 32"));
}

#[test]
fn the_depths_of_avro_references_do_not_add_up() {
    let reference = |index: usize| {
        let inner = if index == 0 { "int".to_owned() } else { format!("R{}", index - 1) };
        let arrays = (0..DEPTH_MAX - 2)
            .fold(json!(inner), |items, _| json!({ "type": "array", "items": items }));
        Source { name: String::new(), text: record(&format!("R{index}"), arrays).to_string() }
    };
    let references: Vec<_> = (0..REFERENCES_MAX).map(reference).collect();
    let union = json!(["null", format!("R{}", REFERENCES_MAX - 1)]);
    check("AVRO", &union.to_string(), &references, &[2, 0], Ok(r#"{"a":[]}"#));
}

#[test]
fn avro_limits_the_memory_of_a_record() {
    let too_large = Err("more than 32 MiB");
    check_avro(&json!("string"), &long(1 << 40), too_large);
    check_avro(&json!({ "type": "fixed", "name": "F", "size": 1_u64 << 40 }), &[], too_large);
    // These items take no bytes.
    let nulls = json!({ "type": "array", "items": "null" });
    check_avro(&nulls, &long(1 << 40), too_large);
    check_avro(&nulls, &long(100_000).repeat(1_000), too_large);
    // Each record has ten of the previous one.
    let multiply = |inner, index: usize| {
        let types = [inner].into_iter().chain(vec![json!(format!("R{}", index - 1)); 9]);
        let field = |(number, kind)| json!({ "name": format!("f{number}"), "type": kind });
        let fields: Vec<_> = types.enumerate().map(field).collect();
        json!({ "type": "record", "name": format!("R{index}"), "fields": fields })
    };
    check_avro(&(1..12).fold(record("R0", json!("null")), multiply), &[], too_large);
    let controls = [long(3 << 20), vec![1; 3 << 20]].concat();
    check_avro(&json!("string"), &controls, Err("more than 16 MiB"));
}

/// Each item takes no bytes and no memory for its name, but a lookup of that name.
#[test]
fn avro_limits_the_length_of_a_name() {
    let name = "n".repeat(500_000);
    let empty = json!({ "type": "record", "name": name, "fields": [] });
    let union = json!([empty, { "type": "array", "items": name }]);
    check_avro(&union, &[long(1), long(500_000), long(0)].concat(), Err("a name has more than"));
}

#[test]
fn avro_limits_decimals() {
    let decimal = |digits: u64| json!({ "type": "bytes", "logicalType": "decimal", "precision": digits, "scale": digits });
    check_avro(&decimal(2), &[long(100_000), vec![1; 100_000]].concat(), Err("digits"));
    check_avro(&record("R", decimal(1 << 40)), &[2, 1], Ok(r#"{"a":"AQ=="}"#));
    let tiny =
        json!({ "type": "bytes", "logicalType": "decimal", "precision": 2, "scale": 1_u64 << 40 });
    check_avro(&record("R", tiny), &[2, 1], Ok(r#"{"a":"AQ=="}"#));
}

#[test]
fn a_schema_with_too_many_parts_is_not_parsed() {
    check("AVRO", &format!("[{}0]", "{},".repeat(100_000)), &[], &[], Err("separators"));
    check_protobuf(
        &format!("message M {{ reserved {}1; }}", "1,".repeat(100_000)),
        &[],
        Err("separators"),
    );
}

#[test]
fn a_long_scope_is_not_copied_for_each_field() {
    let scope = "n".repeat(200_000);
    let fields: Vec<_> =
        (0..9_000).map(|index| json!({ "name": format!("f{index}"), "type": "R" })).collect();
    let schema =
        json!({ "type": "record", "name": "R", "namespace": scope[..499], "fields": fields });
    check_avro(&schema, &[], Err("more than 16 MiB"));
    let fields: String = (1..9_000).map(|index| format!("int32 f{index} = {index};")).collect();
    let message = format!("message {} {{ {fields} }}", &scope[..900]);
    check_protobuf(&format!("syntax = 'proto3'; {message}"), &[], Err("more than 16 MiB"));
    check_protobuf(&format!("package {}a;", "a.".repeat(100_000)), &[], Err("a name has more"));
}

/// Each of these took gigabytes in the parser, before any limit applied.
#[test]
fn the_parser_of_protobuf_gets_nothing_long_that_it_would_copy() {
    let fields: String =
        (1..6_000).map(|index| format!("optional int32 f{index} = {index};")).collect();
    for part in ["n", "n /* ; */ .", "n // ;\n .", "n [;] .", "n ';' ."] {
        let text = format!("extend {}n {{ {fields} }}", part.repeat(100_000));
        check_protobuf(&text, &[], Err("a name has more than 1000 bytes"));
    }
    let ranges = "1,".repeat(20_000);
    let option = format!("({}) = ['\\']', 1]", "n".repeat(1_000_000));
    check_protobuf(&format!("message M {{ extensions {ranges} 1 [{option}]; }}"), &[], Ok("{}"));
}

/// Regression: the parser kept an error for each invalid token, 400 MB in all.
#[test]
fn protobuf_limits_the_number_of_tokens() {
    for token in ["$", "1a ", "1f", "é"] {
        let text = format!("{};", token.repeat(300)).repeat(1_000);
        check_protobuf(&text, &[], Err("more than 200000 tokens"));
    }
}

#[test]
fn protobuf_limits_the_depth_of_a_record() {
    let list = "syntax = 'proto3'; message List { List a = 1; }";
    let items = |count| {
        (1..count).fold(Vec::new(), |inner, _| [vec![0x0a], varint(inner.len()), inner].concat())
    };
    check_protobuf(list, &items(DEPTH_MAX), Ok(&nested(r#"{"a":"#, "{}", "}", DEPTH_MAX - 1)));
    check_protobuf(list, &items(DEPTH_MAX + 1), Err("nested deeper"));
    // Each byte starts an unknown group.
    check_protobuf(list, &[0x13; 100_000], Err("nested deeper"));
    let any = "syntax = 'proto3'; message M { google.protobuf.Any a = 1; }";
    check_protobuf(
        any,
        b"\x0a\x08\x0a\x02/M\x12\x02\x0a\0",
        Ok(r#"{"a":{"type_url":"/M","value":"CgA="}}"#),
    );
}

#[test]
fn protobuf_limits_the_memory_of_a_record() {
    let text = "syntax = 'proto3'; message M { repeated M a = 1; repeated bool b = 2; }";
    check_protobuf(text, &b"\x0a\x02\x10\x01".repeat(100_000), Err("more than 32 MiB"));
    check_protobuf(
        text,
        &[vec![0x12], varint(1 << 20), vec![0; 1 << 20]].concat(),
        Err("more than 32 MiB"),
    );
    check_protobuf(text, &[vec![0x0a], varint(1 << 40)].concat(), Err("ends within a field"));
    for indexes in [long(1 << 40), vec![1], vec![2, 2], vec![4, 0, 0]] {
        check("PROTOBUF", text, &[], &[indexes, vec![0; 9]].concat(), Err("does not have"));
    }
}

#[test]
fn protobuf_limits_the_depth_of_a_schema() {
    check_protobuf(&nested("message M {", "", "}", 31), &[], Ok("{}"));
    check_protobuf(&nested("message M {", "", "}", 10_000), &[], Err("recursion limit"));
    let groups = |level| format!("message M {{ {} }}", nested(level, "", "}}", 10_000));
    check_protobuf(&groups("oneof o { group G = 1 {"), &[], Err("recursion limit"));
    check_protobuf(&groups("extend M { optional group G = 1 {"), &[], Err("recursion limit"));
    let option = "extend google.protobuf.FileOptions { optional M o = 1000; } message M { optional M a = 1; }";
    check_protobuf(
        &format!("{option} option (o) = {{ {} }};", nested("a {", "", "}", 20_000)),
        &[],
        Ok("{}"),
    );
}

#[test]
fn protobuf_takes_a_descriptor_in_base64() {
    let text = "syntax = 'proto2'; package p; enum E { A = 0; B = 1; } message M { map<string, E> a = 1; \
                optional M b = 2; optional group G = 3 { optional E c = 1; } message N { optional bool d = 1; } }";
    let descriptor = protox_parse::parse("a.proto", text).unwrap().encode_to_vec();
    let payload = b"\0\x0a\x05\x0a\x01x\x10\x01\x12\0\x1b\x08\x01\x1c";
    let expected = r#"{"a":[{"key":"x","value":"B"}],"b":{},"g":{"c":"B"}}"#;
    check("PROTOBUF", &STANDARD.encode(&descriptor), &[], payload, Ok(expected));
    // The indexes 0 and 2: the entry of the map counts.
    check("PROTOBUF", &STANDARD.encode(&descriptor), &[], &[4, 0, 4, 8, 1], Ok(r#"{"d":true}"#));

    // No text gives most of these descriptors. None may panic.
    for (position, byte) in
        (0..descriptor.len()).flat_map(|at| (0..15).chain(*b".EMp").map(move |byte| (at, byte)))
    {
        let mut changed = descriptor.clone();
        changed[position] = byte;
        let mut budget = Budget::new(SCHEMA_MEMORY_BYTES_MAX);
        let schema = Schema::parse("PROTOBUF", &STANDARD.encode(changed), &[], &mut budget);
        let _ = schema.and_then(|schema| schema.decode(payload));
    }
}

#[test]
fn protobuf_limits_a_descriptor() {
    let field = |tag: u8, inner: Vec<u8>| [vec![tag], varint(inner.len()), inner].concat();
    let name = field(0x0a, b"M".to_vec());
    let messages = |depth| {
        let inner =
            (1..depth).fold(name.clone(), |inner, _| [name.clone(), field(0x1a, inner)].concat());
        STANDARD.encode(field(0x22, inner))
    };
    check_protobuf(&messages(DEPTH_MAX - 1), &[], Ok("{}"));
    check_protobuf(&messages(DEPTH_MAX), &[], Err("nested deeper"));
    check_protobuf(&STANDARD.encode(b"\x22\0".repeat(100_000)), &[], Err("more than 32 MiB"));
}

#[test]
fn a_long_token_does_not_overflow_the_stack() {
    let long = "aü".repeat(100_000);
    let text = format!(
        "// {long}\n /* {long} */ option o = '{long}'; message M {{}} {}",
        " \t".repeat(100_000)
    );
    check_protobuf(&text, &[], Ok("{}"));
}

#[test]
fn protobuf_shows_the_fields_that_the_schema_lacks() {
    let text = "message M { optional int32 a = 1; }";
    check_protobuf(text, &[8, 1, 16, 5], Ok(r#"{"a":1,"@unknown":"EAU="}"#));
}

/// The library copied the name for each duplicate field, until the broker had no memory left.
#[test]
fn protobuf_limits_the_name_of_a_reference() {
    let text = format!("message M {{ {} }}", "optional Z a = 1;".repeat(10_000));
    let references = [Source { name: "n".repeat(100_000), text }];
    check("PROTOBUF", "message Q {}", &references, &[0], Err("more than 255 bytes"));
}

#[test]
fn protobuf_takes_unusual_files() {
    let wrapper =
        "syntax = 'proto3'; package google.protobuf; message StringValue { string value = 1; }";
    check_protobuf(wrapper, b"\x0a\x01a", Ok(r#"{"value":"a"}"#));
    check_protobuf("\u{feff}message M {}", &[], Ok("{}"));
    check_protobuf(
        &format!("option o = {}; message M {{}}", "'a line'\n".repeat(1_000)),
        &[],
        Ok("{}"),
    );
}

#[test]
fn protobuf_opens_no_imports() {
    let text = "import 'src/testdata/absent.proto'; import 'Cargo.toml'; import 'confluent/meta.proto'; \
                message M { optional int32 a = 1 [(confluent.field_meta) = { doc: '' }]; }";
    check_protobuf(text, &[8, 1], Ok(r#"{"a":1}"#));
    check_protobuf("import '/etc/passwd'; message M {}", &[], Err("invalid"));
    check_protobuf("import 'my files/ä.proto'; message M {}", &[], Ok("{}"));
    let itself = "import public 'a.proto'; import public 'a.proto'; message A {}";
    let references = [Source { name: "a.proto".to_owned(), text: itself.to_owned() }];
    check(
        "PROTOBUF",
        "import 'a.proto'; message M { optional A a = 1; }",
        &references,
        &[0, 0x0a, 0],
        Ok(r#"{"a":{}}"#),
    );
}

#[test]
fn protobuf_has_the_types_that_serializers_do_not_register() {
    let files = [
        "date",
        "datetime",
        "dayofweek",
        "decimal",
        "fraction",
        "interval",
        "latlng",
        "money",
        "postal_address",
        "timeofday",
    ];
    let imports = files.map(|name| format!("import 'google/type/{name}.proto';")).concat();
    let text = format!(
        "syntax = 'proto3'; {imports} import 'confluent/type/decimal.proto'; \
         message M {{ google.type.Date a = 1; confluent.type.Decimal b = 2; }}"
    );
    check_protobuf(
        &text,
        b"\x0a\x02\x10\x03\x12\x02\x18\x02",
        Ok(r#"{"a":{"month":3},"b":{"scale":2}}"#),
    );
}

#[test]
fn protobuf_has_groups_aliases_and_messages_beside_maps() {
    let text = "message M { map<int32, E> m = 1; message N { optional group G = 1 { optional E e = 2 [default = B]; } } \
                enum E { option allow_alias = true; A = 1; B = 1; } }";
    check("PROTOBUF", text, &[], b"\x04\0\0\x0b\x10\x01\x0c", Ok(r#"{"g":{"e":"A"}}"#));
    check_protobuf(text, b"\x0a\x04\x08\x05\x10\x09", Ok(r#"{"m":{"5":9}}"#));
}

#[test]
fn json_of_any_depth_is_passed_on() {
    let deep = nested("[", "", "]", 100_000);
    check("JSON", "", &[], deep.as_bytes(), Ok(&deep));
    check("JSON", "", &[], b"1}", Err("trailing"));
    check("XML", "", &[], b"", Err("XML is not supported"));
}
