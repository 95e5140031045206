//! The text format for Prometheus.

use std::fmt::{Display, Write};

use varve_protocol::acl::Resource;

/// The type of a metric family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A value that only increases.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// Buckets, sum and count.
    Histogram,
}

type Filter = Box<dyn Fn(Resource<'_>) -> bool + Send>;

/// Builds a text in the Prometheus exposition format 0.0.4.
#[derive(Default)]
pub struct Exposition {
    text: String,
    filter: Option<Filter>,
}

impl Exposition {
    /// Leaves out the samples whose label `topic` or `group` names a resource that is not shown.
    pub fn filtered(is_shown: impl Fn(Resource<'_>) -> bool + Send + 'static) -> Self {
        Self { text: String::new(), filter: Some(Box::new(is_shown)) }
    }

    /// Starts a metric family. Its samples must follow before the next family starts.
    pub fn family(&mut self, name: &str, kind: Kind, help: &str) {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    pub fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: f64) {
        self.line(name, labels, &value);
    }

    /// Writes one sample with an integer value, without rounding.
    pub fn count(&mut self, name: &str, labels: &[(&str, &str)], value: u64) {
        self.line(name, labels, &value);
    }

    /// Writes one sample with an integer value that may be negative, such as an offset.
    pub fn position(&mut self, name: &str, labels: &[(&str, &str)], value: i64) {
        self.line(name, labels, &value);
    }

    /// Writes a family with a single sample and no labels.
    pub fn one(&mut self, name: &str, kind: Kind, help: &str, value: f64) {
        self.family(name, kind, help);
        self.sample(name, &[], value);
    }

    #[must_use]
    pub fn into_text(self) -> String {
        self.text
    }

    fn line(&mut self, name: &str, labels: &[(&str, &str)], value: &dyn Display) {
        let mut resources = labels.iter().filter_map(|(label, value)| match *label {
            "topic" => Some(Resource::topic(value)),
            "group" => Some(Resource::group(value)),
            _ => None,
        });
        if self.filter.as_ref().is_some_and(|is_shown| !resources.all(is_shown)) {
            return;
        }
        self.text.push_str(name);
        for (index, (label, value)) in labels.iter().enumerate() {
            self.text.push(if index == 0 { '{' } else { ',' });
            self.text.push_str(label);
            self.text.push_str("=\"");
            for character in value.chars() {
                match character {
                    '\\' => self.text.push_str("\\\\"),
                    '"' => self.text.push_str("\\\""),
                    '\n' => self.text.push_str("\\n"),
                    other => self.text.push(other),
                }
            }
            self.text.push('"');
        }
        if !labels.is_empty() {
            self.text.push('}');
        }
        let _ = writeln!(self.text, " {value}");
    }
}

/// Converts an integer to the value of a sample.
#[expect(clippy::cast_precision_loss, reason = "Prometheus values are floats by definition")]
pub(super) fn float(value: u64) -> f64 {
    value as f64
}

/// Converts milliseconds to seconds, the unit of durations in Prometheus.
pub fn seconds(milliseconds: u64) -> f64 {
    float(milliseconds) / 1_000.0
}
