use super::*;

#[tokio::test]
async fn integers_and_json_need_no_registry() {
    let id = Some(SchemaId(21));
    let cases: [(&[u8], _); 10] = [
        (&42_i32.to_be_bytes(), Some((Format::Int32, None, "42"))),
        (&(-2_i32).to_be_bytes(), Some((Format::Int32, None, "-2"))),
        (&7_i64.to_be_bytes(), Some((Format::Int64, None, "7"))),
        // It starts like a record with a schema.
        (&1_769_817_600_000_i64.to_be_bytes(), Some((Format::Int64, None, "1769817600000"))),
        (b"\0\0\0\0\x15{\n\"a\":1}", Some((Format::Json, id, "{ \"a\":1}"))),
        (b"\0\0\0\0\x01[1]", Some((Format::Int64, None, "22753629"))),
        (b"name", None),
        ("Zoë".as_bytes(), None),
        (b"\xff\xff", None),
        (b"", None),
    ];
    for (key, expected) in cases {
        let expected = expected.map(|(format, schema_id, json)| Decoded {
            format,
            schema_id,
            json: json.to_owned(),
        });
        assert_eq!(Decoder::new(None).key("t", key).await, Ok(expected), "{key:?}");
    }
}

#[tokio::test]
async fn a_value_is_no_integer_and_other_formats_need_a_registry() {
    let mut decoder = Decoder::new(None);
    assert_eq!(decoder.value(&42_i64.to_be_bytes()).await, Ok(None));
    // The Avro string "[1,2]" is also JSON with a line end before it.
    for value in [&b"\0\0\0\0\x01\n[1,2]"[..], b"\0\0\0\0\x01{"] {
        assert_eq!(decoder.value(value).await, Err(DecodeError::NoRegistry(SchemaId(1))));
    }
}

#[test]
fn each_strategy_for_subjects_names_a_topic() {
    let subjects = ["page-views-key", "page-views-shop.View", "shop.View"];
    assert_eq!(subjects.map(topic_of), ["page-views", "page-views", "shop.View"]);
}

#[test]
fn the_schema_of_a_key_belongs_to_no_value_and_no_other_topic() {
    let subjects = ["a-b-key", "a-b-shop.Id", "shop.Id", "a-b-value", "a-key", "b-key"];
    for topic in ["a-b", "source.a-b", "a-b.DLT", "a-b-dlq"] {
        let found = subjects.map(|subject| is_for_keys(subject, topic));
        assert_eq!(found, [true, true, true, false, false, false], "{topic}");
    }
}
