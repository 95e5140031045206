//! Decodes Protobuf. Fields have the names of the schema, and appear if the data has them. Bytes
//! appear in base64, and timestamps as text. The content of an `Any` stays encoded.
//!
//! Imports are never opened. A file can use the types of the references before it, and the built-in ones.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::prost::Message as _;
use prost_reflect::prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto, FieldDescriptorProto,
    FileDescriptorProto, MessageOptions, Timestamp,
};
use prost_reflect::{
    DescriptorPool, DynamicMessage, FileDescriptor, Kind, MapKey, MessageDescriptor,
    ReflectMessage, Value,
};

use crate::error::Invalid;
use crate::json::Json;
use crate::limits::{
    Budget, RECORD_MEMORY_BYTES_MAX, check_separators, declaration_bytes, descend,
};
use crate::schema::Source;

/// The memory of a schema's own copy of the types in `google/protobuf`.
const POOL_BYTES: usize = 256 << 10;
/// The memory of a decoded message without its fields, and of any other value without its bytes.
const MESSAGE_BYTES: usize = 1_024;
const VALUE_BYTES: usize = 64;
/// The names between two separators, such as the type and the name of a field.
const CLAUSE_BYTES_MAX: usize = 1_000;
/// The parser keeps a node or an error of up to 200 bytes for each token. A field has about seven.
const TOKENS_MAX: usize = 200_000;
/// The name of a file. The library copies it into each of its errors.
const PATH_BYTES_MAX: usize = 255;
/// The name of the schema itself, which no import can have.
const ROOT_FILE: &str = "/schema";
/// The member with the encoded fields that the schema lacks. No field can have this name.
const UNKNOWN_FIELDS: &str = "@unknown";
const BYTE_ORDER_MARK: char = '\u{feff}';
/// The years 1 to 9999, which a `google.protobuf.Timestamp` may have.
const TIMESTAMP_SECONDS: std::ops::Range<i64> = -62_135_596_800..253_402_300_800;

/// Confluent's serializers register no references for these files: each with its package and its types.
const BUILT_IN: [(&str, &str); 11] = [
    (
        "confluent/type/decimal.proto",
        "message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }",
    ),
    ("google/type/date.proto", "message Date { int32 year = 1; int32 month = 2; int32 day = 3; }"),
    (
        "google/type/datetime.proto",
        "message TimeZone { string id = 1; string version = 2; } \
      message DateTime { int32 year = 1; int32 month = 2; int32 day = 3; int32 hours = 4; int32 minutes = 5; \
      int32 seconds = 6; int32 nanos = 7; google.protobuf.Duration utc_offset = 8; TimeZone time_zone = 9; }",
    ),
    (
        "google/type/dayofweek.proto",
        "enum DayOfWeek { DAY_OF_WEEK_UNSPECIFIED = 0; MONDAY = 1; TUESDAY = 2; \
      WEDNESDAY = 3; THURSDAY = 4; FRIDAY = 5; SATURDAY = 6; SUNDAY = 7; }",
    ),
    ("google/type/decimal.proto", "message Decimal { string value = 1; }"),
    (
        "google/type/fraction.proto",
        "message Fraction { int64 numerator = 1; int64 denominator = 2; }",
    ),
    (
        "google/type/interval.proto",
        "message Interval { google.protobuf.Timestamp start_time = 1; \
      google.protobuf.Timestamp end_time = 2; }",
    ),
    ("google/type/latlng.proto", "message LatLng { double latitude = 1; double longitude = 2; }"),
    (
        "google/type/money.proto",
        "message Money { string currency_code = 1; int64 units = 2; int32 nanos = 3; }",
    ),
    (
        "google/type/postal_address.proto",
        "message PostalAddress { int32 revision = 1; string region_code = 2; \
      string language_code = 3; string postal_code = 4; string sorting_code = 5; string administrative_area = 6; \
      string locality = 7; string sublocality = 8; repeated string address_lines = 9; \
      repeated string recipients = 10; string organization = 11; }",
    ),
    (
        "google/type/timeofday.proto",
        "message TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; \
      int32 nanos = 4; }",
    ),
];

#[derive(Debug)]
pub(crate) struct ProtobufSchema(FileDescriptor);

impl ProtobufSchema {
    pub(crate) fn parse(
        text: &str,
        references: &[Source],
        budget: &mut Budget,
    ) -> Result<Self, Invalid> {
        budget.charge(POOL_BYTES)?;
        let mut pool = DescriptorPool::global();
        for reference in references {
            add_file(&mut pool, &reference.name, &reference.text, budget)?;
        }
        add_file(&mut pool, ROOT_FILE, text, budget)?;
        Ok(Self(pool.get_file_by_name(ROOT_FILE).expect("it was added")))
    }

    pub(crate) fn decode(&self, mut payload: &[u8]) -> Result<String, Invalid> {
        let descriptor = self.read_message_type(&mut payload)?;
        measure(&mut &*payload, Some(&descriptor), 0, &mut Budget::new(RECORD_MEMORY_BYTES_MAX))?;
        let message = DynamicMessage::decode(descriptor, payload).map_err(Invalid::malformed)?;
        let mut json = Json::default();
        write_message(&mut json, &message)?;
        Ok(json.finish())
    }

    /// The data starts with a count, and with that many indexes: of a message in the file, then of a
    /// message in that one. An empty list stands for the first message.
    fn read_message_type(&self, payload: &mut &[u8]) -> Result<MessageDescriptor, Invalid> {
        let unknown = || Invalid::malformed("it names a message that the schema does not have");
        let mut read = || match decode_varint(payload).map_err(Invalid::malformed)? {
            // In zigzag encoding, odd numbers are negative.
            zigzag if zigzag % 2 == 0 => usize::try_from(zigzag / 2).map_err(|_| unknown()),
            _ => Err(unknown()),
        };
        let count = read()?;
        let first = if count == 0 { 0 } else { read()? };
        let mut message = self.0.messages().nth(first).ok_or_else(unknown)?;
        for _ in 1..count {
            // The text of a schema does not have the messages that the parser generates for maps.
            let nested =
                message.child_messages().filter(|child| !child.is_map_entry()).nth(read()?);
            message = nested.ok_or_else(unknown)?;
        }
        Ok(message)
    }
}

/// Adds only the names, numbers and types of a file. The library recurses without a limit in options
/// and public imports, and copies default values for each message that it decodes.
fn add_file(
    pool: &mut DescriptorPool,
    name: &str,
    text: &str,
    budget: &mut Budget,
) -> Result<(), Invalid> {
    if pool.get_file_by_name(name).is_some() {
        return Ok(());
    }
    if name.len() > PATH_BYTES_MAX {
        return Err(Invalid::malformed(format!(
            "a reference has a name of more than {PATH_BYTES_MAX} bytes"
        )));
    }
    let parsed = parse_file(name, text)?;
    // A record can be a `StringValue`, whose schema declares the types of the pool again.
    if name == ROOT_FILE && parsed.package() == "google.protobuf" {
        *pool = DescriptorPool::new();
    }
    for (path, types) in BUILT_IN {
        if path != name && parsed.dependency.iter().any(|import| import == path) {
            let package = path.rsplit_once('/').map_or("", |(folder, _)| folder).replace('/', ".");
            add_file(
                pool,
                path,
                &format!("syntax = 'proto3'; package {package}; {types}"),
                budget,
            )?;
        }
    }
    let dependency: Vec<_> = pool.files().map(|file| file.name().to_owned()).collect();
    budget.charge(dependency.iter().map(|name| VALUE_BYTES + 2 * name.len()).sum())?;
    let scope_bytes = parsed.package().len();
    // The library declares each prefix of the package.
    budget.charge(
        parsed.package().split('.').count().saturating_mul(declaration_bytes(scope_bytes)),
    )?;
    let file = FileDescriptorProto {
        name: Some(name.to_owned()),
        package: parsed.package,
        dependency,
        message_type: reduce_messages(parsed.message_type, scope_bytes, budget)?,
        enum_type: reduce_enums(parsed.enum_type, scope_bytes, budget)?,
        ..FileDescriptorProto::default()
    };
    pool.add_file_descriptor_proto(file).map_err(Invalid::malformed)
}

/// Serializers outside Java register a descriptor in base64 instead of the text, and Apicurio Registry
/// returns it unchanged.
fn parse_file(name: &str, text: &str) -> Result<FileDescriptorProto, Invalid> {
    let Ok(bytes) = STANDARD.decode(text) else {
        let text = reduce_text(text.trim_start_matches(BYTE_ORDER_MARK))?;
        check_separators(&text)?;
        check_tokens(&text)?;
        return protox_parse::parse(name, &text).map_err(Invalid::malformed);
    };
    let mut file = FileDescriptorProto::default();
    let mut budget = Budget::new(RECORD_MEMORY_BYTES_MAX);
    measure(&mut &*bytes, Some(&file.descriptor()), 0, &mut budget)?;
    file.merge(&*bytes).map_err(Invalid::malformed)?;
    file.package = file.package.filter(|package| !package.is_empty());
    file.package.iter().flat_map(|package| package.split('.')).try_for_each(check_name)?;
    sanitize_descriptor(&mut file.message_type, &file.enum_type)?;
    Ok(file)
}

/// Removes what the parser would copy many times. It copies the name after `extend` for each field, and
/// the options of `extensions` for each range. The result has no comments, no options in brackets, and
/// only strings that can be paths, so the parser cannot find other tokens than this function.
fn reduce_text(mut text: &str) -> Result<String, Invalid> {
    let is_path = |byte: u8| byte.is_ascii_alphanumeric() || b"_./-".contains(&byte);
    let mut reduced = String::new();
    let mut bracket_depth = 0_usize;
    let mut clause_bytes = 0;
    while let Some(token) = first_token(text) {
        text = &text[token.len()..];
        bracket_depth += usize::from(token == "[");
        let kept = match token.as_bytes() {
            _ if bracket_depth > 0 => " ",
            [b'#', ..] | [b'/', b'/' | b'*', ..] => " ",
            [quote @ (b'"' | b'\''), content @ .., last]
                if last == quote
                    && content.len() < PATH_BYTES_MAX
                    && content.iter().copied().all(is_path) =>
            {
                token
            }
            [b'"' | b'\'', ..] => "'_'",
            _ => token,
        };
        bracket_depth = bracket_depth.saturating_sub(usize::from(token == "]"));
        clause_bytes = match kept {
            ";" | "{" | "}" | "=" | "," | ":" => 0,
            _ if kept.starts_with(['"', '\'']) => clause_bytes,
            _ => clause_bytes + kept.trim_ascii().len(),
        };
        if clause_bytes > CLAUSE_BYTES_MAX {
            return Err(Invalid::malformed(format!(
                "a name has more than {CLAUSE_BYTES_MAX} bytes"
            )));
        }
        reduced.push_str(kept);
    }
    Ok(reduced)
}

/// Counts each run of letters, each run of digits, and each other visible character.
fn check_tokens(text: &str) -> Result<(), Invalid> {
    let is_letter = |byte: &u8| byte.is_ascii_alphabetic() || *byte == b'_';
    let runs = text.as_bytes().chunk_by(|left, right| {
        (is_letter(left) && is_letter(right)) || (left.is_ascii_digit() && right.is_ascii_digit())
    });
    match runs.filter(|run| !run[0].is_ascii_whitespace()).count() <= TOKENS_MAX {
        true => Ok(()),
        false => Err(Invalid::malformed(format!("it has more than {TOKENS_MAX} tokens"))),
    }
}

/// A comment, a string or one character.
fn first_token(text: &str) -> Option<&str> {
    let length = match text.as_bytes() {
        [b'#', ..] | [b'/', b'/', ..] => text.find('\n'),
        [b'/', b'*', ..] => text[2..].find("*/").map(|position| position + 4),
        [quote @ (b'"' | b'\''), rest @ ..] => {
            let mut is_escaped = false;
            let end = rest.iter().position(|byte| {
                let is_end = byte == quote && !is_escaped;
                is_escaped = *byte == b'\\' && !is_escaped;
                is_end
            });
            end.map(|position| position + 2)
        }
        _ => Some(text.chars().next()?.len_utf8()),
    };
    Some(&text[..length.unwrap_or(text.len())])
}

/// The library trusts the names in a descriptor, and the shape of a map's entry. So this checks the
/// names, and turns maps into lists. The serializers that register descriptors count those entries in
/// their indexes, too.
fn sanitize_descriptor(
    messages: &mut [DescriptorProto],
    enums: &[EnumDescriptorProto],
) -> Result<(), Invalid> {
    for declared in enums {
        check_name(declared.name())?;
        declared.value.iter().try_for_each(|value| check_name(value.name()))?;
    }
    for message in messages {
        check_name(message.name())?;
        message.field.iter().try_for_each(|field| check_name(field.name()))?;
        message.options = None;
        sanitize_descriptor(&mut message.nested_type, &message.enum_type)?;
    }
    Ok(())
}

fn check_name(name: &str) -> Result<(), Invalid> {
    match !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    {
        true => Ok(()),
        false => Err(Invalid::malformed(format!("{name:?} is not a valid name"))),
    }
}

/// [`parse_file`] has limited the depth of `messages`.
fn reduce_messages(
    messages: Vec<DescriptorProto>,
    scope_bytes: usize,
    budget: &mut Budget,
) -> Result<Vec<DescriptorProto>, Invalid> {
    let mut reduced = Vec::new();
    for message in messages {
        let scope_bytes = scope_bytes + 1 + message.name().len();
        budget.charge(declaration_bytes(scope_bytes))?;
        let mut fields = Vec::new();
        for field in message.field {
            let name_bytes = scope_bytes + field.name().len() + field.type_name().len();
            budget.charge(declaration_bytes(name_bytes))?;
            let FieldDescriptorProto { name, number, label, r#type, type_name, .. } = field;
            // Distinct fields can have the same default name in JSON, which the library rejects.
            let json_name = name.clone();
            let rest = FieldDescriptorProto::default();
            fields.push(FieldDescriptorProto {
                name,
                number,
                label,
                r#type,
                type_name,
                json_name,
                ..rest
            });
        }
        let map_entry = message.options.and_then(|options| options.map_entry);
        reduced.push(DescriptorProto {
            name: message.name,
            field: fields,
            nested_type: reduce_messages(message.nested_type, scope_bytes, budget)?,
            enum_type: reduce_enums(message.enum_type, scope_bytes, budget)?,
            options: map_entry.map(|_| MessageOptions { map_entry, ..MessageOptions::default() }),
            ..DescriptorProto::default()
        });
    }
    Ok(reduced)
}

fn reduce_enums(
    enums: Vec<EnumDescriptorProto>,
    scope_bytes: usize,
    budget: &mut Budget,
) -> Result<Vec<EnumDescriptorProto>, Invalid> {
    let mut reduced = Vec::new();
    for declared in enums {
        budget.charge(declaration_bytes(scope_bytes + declared.name().len()))?;
        let mut numbers = BTreeSet::new();
        let mut values = Vec::new();
        // Aliases would need an option.
        for value in declared.value.into_iter().filter(|value| numbers.insert(value.number)) {
            budget.charge(declaration_bytes(scope_bytes + value.name().len()))?;
            values.push(EnumValueDescriptorProto { options: None, ..value });
        }
        reduced.push(EnumDescriptorProto {
            name: declared.name,
            value: values,
            ..EnumDescriptorProto::default()
        });
    }
    Ok(reduced)
}

/// Checks the depth and the memory of a message before the library decodes it. Four bytes of data can
/// take a kilobyte. It stops at the end of the input or of a group. An unknown group has no descriptor.
fn measure(
    input: &mut &[u8],
    descriptor: Option<&MessageDescriptor>,
    depth: usize,
    budget: &mut Budget,
) -> Result<(), Invalid> {
    let depth = descend(depth)?;
    budget.charge(MESSAGE_BYTES)?;
    while !input.is_empty() {
        let (number, wire_type) = decode_key(input).map_err(Invalid::malformed)?;
        let kind =
            descriptor.and_then(|message| message.get_field(number)).map(|field| field.kind());
        let nested = kind.as_ref().and_then(Kind::as_message);
        budget.charge(2 * VALUE_BYTES)?;
        let length = match wire_type {
            WireType::EndGroup if depth > 1 => break,
            WireType::EndGroup => return Err(Invalid::malformed("a group ends without a start")),
            WireType::StartGroup => measure(input, nested, depth, budget).map(|()| 0)?,
            WireType::Varint => decode_varint(input).map(|_| 0).map_err(Invalid::malformed)?,
            WireType::ThirtyTwoBit => 4,
            WireType::SixtyFourBit => 8,
            WireType::LengthDelimited => decode_varint(input).map_err(Invalid::malformed)?,
        };
        let content = usize::try_from(length).ok().and_then(|length| input.split_off(..length));
        let mut content = content.ok_or_else(|| Invalid::malformed("it ends within a field"))?;
        match &kind {
            _ if wire_type != WireType::LengthDelimited => {}
            Some(Kind::Message(nested)) => measure(&mut content, Some(nested), depth, budget)?,
            None | Some(Kind::String | Kind::Bytes) => budget.charge(content.len())?,
            // Each byte of a packed field can be a value.
            Some(_) => budget.charge(content.len().saturating_mul(VALUE_BYTES))?,
        }
    }
    Ok(())
}

fn write_message(json: &mut Json, message: &DynamicMessage) -> Result<(), Invalid> {
    if message.descriptor().full_name() == "google.protobuf.Timestamp"
        && let Ok(time) = message.transcode_to::<Timestamp>()
        && TIMESTAMP_SECONDS.contains(&time.seconds)
    {
        return json.scalar(&time.to_string());
    }
    let mut unknown = Vec::new();
    message.unknown_fields().for_each(|field| field.encode(&mut unknown));
    let fields =
        message.fields().map(|(field, value)| (field.name().to_owned(), Some((field, value))));
    let rest = (!unknown.is_empty()).then(|| (UNKNOWN_FIELDS.to_owned(), None));
    json.object(fields.chain(rest), |json, known| match known {
        Some((field, value)) => write(json, value, &field.kind()),
        None => json.bytes(&unknown),
    })
}

fn write(json: &mut Json, value: &Value, kind: &Kind) -> Result<(), Invalid> {
    match value {
        Value::Bool(value) => json.scalar(value),
        Value::I32(value) => json.scalar(value),
        Value::I64(value) => json.scalar(value),
        Value::U32(value) => json.scalar(value),
        Value::U64(value) => json.scalar(value),
        Value::F32(value) => json.float(*value),
        Value::F64(value) => json.float(*value),
        Value::String(text) => json.scalar(text),
        Value::Bytes(bytes) => json.bytes(bytes),
        Value::EnumNumber(number) => match kind.as_enum().and_then(|all| all.get_value(*number)) {
            Some(value) => json.scalar(value.name()),
            None => json.scalar(number),
        },
        Value::Message(message) => write_message(json, message),
        Value::List(items) => json.array(items, |json, item| write(json, item, kind)),
        Value::Map(entries) => {
            let entry = kind.as_message().expect("a map is a list of messages");
            let kind = entry.map_entry_value_field().kind();
            let entries = BTreeMap::from_iter(entries).into_iter();
            json.object(entries.map(|(key, value)| (key_text(key), value)), |json, value| {
                write(json, value, &kind)
            })
        }
    }
}

fn key_text(key: &MapKey) -> String {
    match key {
        MapKey::Bool(key) => key.to_string(),
        MapKey::I32(key) => key.to_string(),
        MapKey::I64(key) => key.to_string(),
        MapKey::U32(key) => key.to_string(),
        MapKey::U64(key) => key.to_string(),
        MapKey::String(key) => key.clone(),
    }
}
