//! The fields of a message, read from its debug output.

use std::fmt::Debug;
use std::iter;

/// A value in the debug output of a message. `Some` and newtypes are replaced by their content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A struct: its name, and its fields.
    Struct(String, Vec<(String, Value)>),
    /// The elements of a list.
    List(Vec<Value>),
    /// Anything else, as it is printed: numbers, texts in quotes, `None`.
    Word(String),
}

impl Value {
    /// Reads the fields of `message`.
    pub fn of(message: &impl Debug) -> Self {
        let text = format!("{message:?}");
        Parser { rest: &text }.value()
    }

    /// The names and fields of all structs in this value. Outer structs come first.
    pub fn structs(&self) -> Vec<(&str, &[(String, Value)])> {
        match self {
            Self::Struct(name, fields) => {
                let inner = fields.iter().flat_map(|(_, value)| value.structs());
                iter::once((name.as_str(), fields.as_slice())).chain(inner).collect()
            }
            Self::List(values) => values.iter().flat_map(Value::structs).collect(),
            Self::Word(_) => Vec::new(),
        }
    }
}

struct Parser<'a> {
    rest: &'a str,
}

impl Parser<'_> {
    fn value(&mut self) -> Value {
        if self.skip("[") {
            return Value::List(self.items("]", Self::value));
        }
        if self.rest.starts_with('"') || self.rest.starts_with("b\"") {
            return Value::Word(self.quoted());
        }
        let word = self.word();
        if self.skip(" {") {
            return Value::Struct(word, self.items("}", Self::field));
        }
        if self.skip("(") {
            let value = self.value();
            self.skip(")");
            return value;
        }
        Value::Word(word)
    }

    fn field(&mut self) -> (String, Value) {
        let name = self.word();
        self.skip(": ");
        (name, self.value())
    }

    fn items<T>(&mut self, end: &str, item: fn(&mut Self) -> T) -> Vec<T> {
        let mut items = Vec::new();
        loop {
            self.rest = self.rest.trim_start_matches([',', ' ']);
            if self.skip(end) || self.rest.is_empty() {
                return items;
            }
            items.push(item(self));
        }
    }

    fn quoted(&mut self) -> String {
        let text = self.rest.find('"').map_or(self.rest.len(), |quote| quote + 1);
        let mut is_escaped = false;
        let end = self.rest[text..].find(|letter: char| {
            let is_end = letter == '"' && !is_escaped;
            is_escaped = letter == '\\' && !is_escaped;
            is_end
        });
        self.take(end.map_or(self.rest.len(), |end| text + end + 1))
    }

    fn word(&mut self) -> String {
        let end = self.rest.find([' ', ',', ':', '(', ')', ']', '}']);
        self.take(end.unwrap_or(self.rest.len()))
    }

    fn take(&mut self, length: usize) -> String {
        let (taken, rest) = self.rest.split_at(length);
        self.rest = rest;
        taken.to_owned()
    }

    fn skip(&mut self, text: &str) -> bool {
        let rest = self.rest.strip_prefix(text);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }
}

#[cfg(test)]
mod tests {
    use varve_protocol::messages::DescribeTransactionsResponse;
    use varve_protocol::messages::describe_transactions::{TopicData, TransactionState};

    use super::*;

    #[test]
    fn all_structs_of_a_message_are_found() {
        let topic = TopicData { topic: "a \"b\", { c: [".to_owned(), partitions: vec![0, -1] };
        let state = TransactionState { topics: vec![topic], ..TransactionState::default() };
        let message = DescribeTransactionsResponse {
            throttle_time_ms: 7,
            transaction_states: vec![state.clone(), state],
        };
        let value = Value::of(&message);
        let structs = value.structs();
        let names: Vec<&str> = structs.iter().map(|(name, _)| *name).collect();
        let state = ["TransactionState", "TopicData"];
        assert_eq!(names, [&["DescribeTransactionsResponse"][..], &state, &state].concat());
        let word = |word: &str| Value::Word(word.to_owned());
        assert_eq!(structs[0].1[0], ("throttle_time_ms".to_owned(), word("7")));
        let text = word(r#""a \"b\", { c: [""#);
        assert_eq!(structs[2].1[0], ("topic".to_owned(), text));
        let partitions = Value::List(vec![word("0"), word("-1")]);
        assert_eq!(structs[2].1[1], ("partitions".to_owned(), partitions));
    }

    #[test]
    fn options_and_newtypes_are_replaced_by_their_content() {
        let word = |word: &str| Value::Word(word.to_owned());
        assert_eq!(Value::of(&Some(Some(5))), word("5"));
        assert_eq!(Value::of(&None::<i32>), word("None"));
        assert_eq!(Value::of(&Some(Vec::<i32>::new())), Value::List(Vec::new()));
        assert_eq!(Value::of(&bytes::Bytes::from_static(b"\")")), word(r#"b"\")""#));
    }
}
