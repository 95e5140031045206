//! The parts that several pages use.

use std::fmt::Display;

use maud::{Html, html};
use varve_inspect::Finding;
use varve_inspect::timestamp::readable;
use varve_inspect::units::{size, span};

use crate::content::visible;
use crate::page::Page;

/// A path with the parameters that have a value.
pub(crate) fn url(path: &str, parameters: &[(&str, &str)]) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.extend_pairs(parameters.iter().filter(|(_, value)| !value.is_empty()));
    format!("{path}?{}", query.finish())
}

pub(crate) fn topic_link(topic: &str) -> Html {
    html! { a href={ "/ui/topics/" (topic) } { (topic) } }
}

pub(crate) fn group_link(group: &str) -> Html {
    // A list of longer names would be huge, and the HTTP port would reject the longest as a URL.
    const LINKED_BYTES_MAX: usize = 1_024;
    let link = (group.len() <= LINKED_BYTES_MAX).then(|| url("/ui/group", &[("name", group)]));
    html! { a href=[link] { (visible(group, 120)) } }
}

/// A table with these headings. Those that start with `#` are over numbers.
pub(crate) fn table(headings: &[&str], rows: Html) -> Html {
    let cells = html! { @for heading in headings { th.number[heading.starts_with('#')] scope="col" { (heading.trim_start_matches('#')) } } };
    table_with_cells(cells, rows)
}

pub(crate) fn table_with_cells(headings: Html, rows: Html) -> Html {
    html! {
        div.scroll tabindex="0" {
            table {
                thead { tr { (headings) } }
                tbody { (rows) }
            }
        }
    }
}

pub(crate) fn empty(title: &str, advice: Html) -> Html {
    html! { div.empty { h3 { (title) } p.muted { (advice) } } }
}

pub(crate) fn stat(label: &str, value: impl Display) -> Html {
    html! { div.stat { dt { (label) } dd { (value) } } }
}

/// The state of a group, by its name in Kafka's protocol.
pub(crate) fn badge(state: &str) -> Html {
    let tone = match state {
        "Stable" => "good",
        "Dead" => "bad",
        "Empty" => "plain",
        _ => "warn",
    };
    html! { span class={ "badge " (tone) } { (state) } }
}

pub(crate) fn rate(bytes_per_second: u64) -> String {
    format!("{}/s", size(bytes_per_second))
}

/// A value that is unknown, or that the user may not see, is a dash.
pub(crate) fn or_dash(value: Option<String>) -> String {
    value.unwrap_or_else(|| "–".to_owned())
}

pub(crate) fn ago(time_ms: i64, now_ms: i64) -> Html {
    let age_ms = now_ms.saturating_sub(time_ms).max(0) / 1_000 * 1_000;
    html! { time title={ (readable(time_ms)) " UTC" } { (span(age_ms)) " ago" } }
}

pub(crate) fn findings(findings: &[Finding], now_ms: i64) -> Html {
    html! {
        @for finding in findings.iter().take(10) {
            article.finding {
                h3 { (visible(&finding.cause, 600)) @if let Some(since_ms) = finding.since_ms { span.muted { " · began " (ago(since_ms, now_ms)) } } }
                ul { @for line in &finding.evidence { li { (visible(line, 600)) } } }
                p { strong { "Next: " } (finding.advice) }
                p { code { (visible(&finding.command, 600)) } }
            }
        }
    }
}

/// A form that a button opens.
pub(crate) struct Dialog<'a> {
    pub(crate) button: &'a str,
    pub(crate) title: &'a str,
    pub(crate) action: &'a str,
    /// The message after a success.
    pub(crate) done: &'a str,
    /// A destructive form shows its [impact](crate::impact), and asks for this name; see [`confirm`].
    pub(crate) confirms: Option<&'a str>,
}

impl Dialog<'_> {
    pub(crate) fn with(&self, fields: Html) -> Html {
        let is_destructive = self.confirms.is_some();
        html! {
            button.risky[is_destructive] type="button" data-open { (self.button) }
            dialog aria-label=(self.title) {
                form method="post" action=(self.action) data-done=(self.done) {
                    h2 { (self.title) }
                    (fields)
                    @if let Some(name) = self.confirms {
                        div data-impact=(url("/ui/impact", &[("action", self.action)])) aria-live="polite" {}
                        (confirmation(name))
                    }
                    div.actions {
                        button type="button" data-close { "Cancel" }
                        button.primary[!is_destructive].danger[is_destructive] { (self.button) }
                    }
                }
            }
        }
    }
}

pub(crate) fn confirmation(name: &str) -> Html {
    html! { label { span { "Type " code { (name) } " to confirm" } input name="confirm" autocomplete="off" required; } }
}

/// Checks the name that the user has typed into a destructive form.
pub(crate) fn confirm(typed: &str, name: &str) -> Result<(), Page> {
    match typed == name {
        true => Ok(()),
        false => Err(Page::invalid(format!("Nothing was changed. Type {name} to confirm."))),
    }
}

/// Reads a number from a field. `None` if the field is empty.
pub(crate) fn number<T: std::str::FromStr>(text: &str, what: &str) -> Result<Option<T>, Page> {
    let invalid = |_| Page::invalid(format!("{what} must be a whole number."));
    Some(text.trim())
        .filter(|text| !text.is_empty())
        .map(|text| text.parse().map_err(invalid))
        .transpose()
}

/// Reads a time from a field, in milliseconds since 1970.
pub(crate) fn time(text: &str, now_ms: i64) -> Result<i64, Page> {
    let parsed = varve_inspect::timestamp::parse(text, now_ms).filter(|time_ms| *time_ms >= 0);
    parsed.ok_or_else(|| {
        Page::invalid("Write a time in UTC, such as 2026-01-31 12:00, or one such as -15m.")
    })
}
