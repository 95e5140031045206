//! Decodes Avro. A union appears as its value, bytes in base64, and a decimal as a number. Other
//! logical types appear as the type that stores them.

use std::collections::BTreeMap;
use std::io::Read;

use apache_avro::error::Details;
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::{NamesRef, ResolvedSchema};
use apache_avro::types::Value;
use apache_avro::{BigDecimal, Decimal, Schema, util};
use serde_json::{Value as Declaration, json};

use crate::error::Invalid;
use crate::json::Json;
use crate::limits::{
    AVRO_RECORD_DEPTH_MAX, Budget, RECORD_MEMORY_BYTES_MAX, check_separators, declaration_bytes,
    descend,
};
use crate::schema::Source;

/// The time to print a decimal grows with the square of its digits. PostgreSQL allows as many.
const DECIMAL_DIGITS_MAX: usize = 1_000;
/// A name with its namespace. The library hashes the name of a type for each value, and a few bytes
/// can stand for half a million values.
const NAME_BYTES_MAX: usize = 500;
/// The attributes that decoding needs. The library would also validate defaults, more strictly than Java.
const ATTRIBUTES: [&str; 8] =
    ["type", "name", "namespace", "fields", "items", "values", "symbols", "size"];
const DECIMAL_ATTRIBUTES: [&str; 3] = ["logicalType", "precision", "scale"];

#[derive(Debug)]
pub(crate) struct AvroSchema {
    /// A record with an array for each reference, and then a field with the schema itself. Given a
    /// list of schemas, the library would recurse from one into the next, and add up their depths.
    envelope: Schema,
    reference_count: usize,
    /// Confluent's serializers write a value of the schema `"bytes"` without its length.
    is_bytes: bool,
}

impl AvroSchema {
    pub(crate) fn parse(
        text: &str,
        references: &[Source],
        budget: &mut Budget,
    ) -> Result<Self, Invalid> {
        // The library has these limits for the whole process. The envelope takes one level.
        util::max_allocation_bytes(RECORD_MEMORY_BYTES_MAX);
        util::max_decode_recursion_depth(AVRO_RECORD_DEPTH_MAX + 1);
        let mut read = |text: &str| {
            check_separators(text)?;
            let mut declaration = serde_json::from_str(text).map_err(Invalid::malformed)?;
            reduce(&mut declaration, Scope::default(), budget).map(|()| declaration)
        };
        let mut fields = Vec::new();
        for (index, reference) in references.iter().enumerate() {
            let array = json!({ "type": "array", "items": read(&reference.text)? });
            fields.push(json!({ "name": format!("reference{index}"), "type": array }));
        }
        let declaration = read(text)?;
        let is_bytes = declaration == "bytes" || declaration == json!({ "type": "bytes" });
        fields.push(json!({ "name": "value", "type": declaration }));
        let envelope = json!({ "type": "record", "name": "VarveEnvelope", "fields": fields });
        let envelope = Schema::parse(envelope).map_err(Invalid::malformed)?;
        ResolvedSchema::new(&envelope).map_err(Invalid::malformed)?;
        Ok(Self { envelope, reference_count: references.len(), is_bytes })
    }

    pub(crate) fn decode(&self, payload: &[u8]) -> Result<String, Invalid> {
        let mut json = Json::default();
        if self.is_bytes {
            return json.bytes(payload).map(|()| json.finish());
        }
        let resolved = ResolvedSchema::new(&self.envelope).map_err(Invalid::malformed)?;
        let reader = GenericDatumReader::builder(&self.envelope)
            .resolved_writer_schemata(resolved.clone())
            .build()
            .map_err(Invalid::malformed)?;
        let empty_arrays = std::io::repeat(0).take(self.reference_count as u64);
        let mut input = empty_arrays.chain(payload);
        let value = reader.read_value(&mut input).map_err(|error| match error.details() {
            Details::DecodeRecursionLimit { .. } => {
                Invalid::TooDeep { depth_max: AVRO_RECORD_DEPTH_MAX }
            }
            Details::MemoryAllocation { .. } => {
                Invalid::TooLarge { bytes_max: RECORD_MEMORY_BYTES_MAX }
            }
            _ => Invalid::malformed(error),
        })?;
        let (_, rest) = input.into_inner();
        if !rest.is_empty() {
            return Err(Invalid::malformed(format!("{} bytes follow the value", rest.len())));
        }
        let (Schema::Record(envelope), Value::Record(values)) = (&self.envelope, &value) else {
            unreachable!("the envelope is a record");
        };
        let index = self.reference_count;
        write(&mut json, &values[index].1, &envelope.fields[index].schema, resolved.get_names())?;
        Ok(json.finish())
    }
}

/// What surrounds a declaration.
#[derive(Clone, Copy, Default)]
struct Scope {
    depth: usize,
    /// The library copies a declaration for each record around it.
    record_count: usize,
    /// The longest name so far. The library adds the namespace to each name below it.
    name_bytes: usize,
}

/// Removes the attributes that decoding does not need, and checks the depth and the size.
fn reduce(declaration: &mut Declaration, scope: Scope, budget: &mut Budget) -> Result<(), Invalid> {
    let length = |name: &Declaration| name.as_str().map_or(0, str::len);
    let own_bytes =
        length(declaration) + length(&declaration["name"]) + length(&declaration["namespace"]);
    if own_bytes > NAME_BYTES_MAX {
        return Err(Invalid::malformed(format!("a name has more than {NAME_BYTES_MAX} bytes")));
    }
    let inner = Scope {
        depth: descend(scope.depth)?,
        record_count: scope.record_count + usize::from(declaration.get("fields").is_some()),
        name_bytes: scope.name_bytes.max(own_bytes),
    };
    budget.charge(declaration_bytes(inner.name_bytes) * scope.record_count.max(1))?;
    let is_decimal = declaration["logicalType"] == "decimal"
        && declaration["type"].is_string()
        && declaration["precision"]
            .as_u64()
            .is_some_and(|digits| digits <= DECIMAL_DIGITS_MAX as u64)
        && declaration.get("scale").is_none_or(Declaration::is_u64);
    match declaration {
        Declaration::Array(variants) => {
            variants.iter_mut().try_for_each(|variant| reduce(variant, inner, budget))
        }
        Declaration::Object(attributes) => {
            attributes.retain(|name, _| {
                ATTRIBUTES.contains(&&**name)
                    || (is_decimal && DECIMAL_ATTRIBUTES.contains(&&**name))
            });
            // The list of a record's fields is no level of its own.
            let nested = attributes.iter_mut().flat_map(|(name, value)| match (&**name, value) {
                ("fields", Declaration::Array(fields)) => fields.iter_mut(),
                (_, value) => std::slice::from_mut(value).iter_mut(),
            });
            nested
                .filter(|value| value.is_array() || value.is_object())
                .try_for_each(|value| reduce(value, inner, budget))?;
            // The name of a type that this declaration uses.
            let used = ["type", "items", "values"].iter().filter_map(|key| attributes.get(*key));
            budget.charge(4 * used.map(length).sum::<usize>() * scope.record_count.max(1))
        }
        _ => Ok(()),
    }
}

/// The library has limited the depth of `value`.
fn write(
    json: &mut Json,
    value: &Value,
    schema: &Schema,
    names: &NamesRef<'_>,
) -> Result<(), Invalid> {
    let mismatch = || Invalid::malformed("a value does not match its type");
    match (value, schema) {
        (_, Schema::Ref { name }) => {
            write(json, value, names.get(name).ok_or_else(mismatch)?, names)
        }
        (Value::Null, _) => json.raw("null"),
        (Value::Boolean(value), _) => json.scalar(value),
        (Value::Int(value), _) => json.scalar(value),
        (Value::Long(value), _) => json.scalar(value),
        (Value::Float(value), _) => json.float(*value),
        (Value::Double(value), _) => json.float(*value),
        (Value::String(text) | Value::Enum(_, text), _) => json.scalar(text),
        (Value::Bytes(bytes) | Value::Fixed(_, bytes), _) => json.bytes(bytes),
        (Value::Decimal(value), Schema::Decimal(schema)) => {
            json.raw(&decimal(value, schema.scale)?)
        }
        (Value::Union(index, value), Schema::Union(union)) => {
            write(json, value, union.variants().get(*index as usize).ok_or_else(mismatch)?, names)
        }
        (Value::Array(items), Schema::Array(array)) => {
            json.array(items, |json, item| write(json, item, &array.items, names))
        }
        (Value::Map(entries), Schema::Map(map)) => json
            .object(BTreeMap::from_iter(entries), |json, entry| {
                write(json, entry, &map.types, names)
            }),
        (Value::Record(values), Schema::Record(record)) => {
            let fields = values.iter().zip(&record.fields);
            let members = fields.map(|((name, value), field)| (name, (value, &field.schema)));
            json.object(members, |json, (value, schema)| write(json, value, schema, names))
        }
        _ => Err(mismatch()),
    }
}

fn decimal(value: &Decimal, scale: usize) -> Result<String, Invalid> {
    let number = BigDecimal::new(value.clone().into(), scale as i64);
    // A digit takes less than four bits.
    match number.as_bigint_and_scale().0.bits() <= 4 * DECIMAL_DIGITS_MAX as u64 {
        true => Ok(number.to_plain_string()),
        false => {
            Err(Invalid::malformed(format!("a decimal has more than {DECIMAL_DIGITS_MAX} digits")))
        }
    }
}
