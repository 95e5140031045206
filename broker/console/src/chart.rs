//! A line chart over time. Only its lines are SVG, so that its text keeps its size on any screen and
//! the style sheet sets all colours.

use std::collections::BTreeMap;
use std::fmt::Write;

use maud::{Html, html};
use varve_inspect::timestamp::readable;
use varve_inspect::units::span;

const WIDTH: f64 = 600.0;
const HEIGHT: f64 = 100.0;
const MINUTE_MS: i64 = 60_000;

/// Values by their time in milliseconds.
pub(crate) type Points = BTreeMap<i64, u64>;

pub(crate) struct Chart<'a> {
    pub(crate) title: &'a str,
    pub(crate) now_ms: i64,
    pub(crate) format: fn(u64) -> String,
    /// The top of the chart is a round number of some power of this: 1000, 1024 or 60.
    pub(crate) base: u64,
}

impl Chart<'_> {
    pub(crate) fn draw(&self, series: &[(&str, Points)]) -> Html {
        let points = || series.iter().flat_map(|(_, points)| points);
        let top = round_up(points().map(|(_, value)| *value).max().unwrap_or(0), self.base);
        let first_ms = points().map(|(time_ms, _)| *time_ms).min().unwrap_or(self.now_ms);
        let minutes = ((self.now_ms - first_ms) / MINUTE_MS / 2 * 2 + 2).clamp(2, 60);
        let x = |time_ms: i64| {
            WIDTH * (1.0 - (self.now_ms - time_ms) as f64 / (minutes * MINUTE_MS) as f64)
        };
        let line = |points: &Points| {
            // The first point is repeated, so that a single one shows as a dot.
            points.iter().take(1).chain(points).fold(String::new(), |mut text, (time_ms, value)| {
                let _ = write!(
                    text,
                    "{:.1},{:.1} ",
                    x(*time_ms),
                    HEIGHT * (1.0 - *value as f64 / top as f64)
                );
                text
            })
        };
        let ago = |minutes: i64| {
            format!("{} ago", span(minutes * MINUTE_MS).replace("00s", "").replace("00m", ""))
        };
        html! {
            figure.card.chart {
                figcaption {
                    h2 { (self.title) }
                    @for (index, (name, points)) in series.iter().enumerate() {
                        span class={ "legend series" (index) } {
                            (name) " " strong { (points.values().next_back().map_or("–".to_owned(), |value| (self.format)(*value))) }
                        }
                    }
                }
                div.plot {
                    div.values aria-hidden="true" { @for value in [top, top / 2, 0] { span { ((self.format)(value)) } } }
                    svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" role="img" aria-label=(self.title) {
                        path.grid d={ "M0 0H" (WIDTH) "M0 " (HEIGHT / 2.0) "H" (WIDTH) "M0 " (HEIGHT) "H" (WIDTH) } {}
                        @for (index, (_, points)) in series.iter().enumerate() {
                            @if let (Some(first), Some(last)) = (points.keys().next(), points.keys().next_back()) {
                                g class={ "series" (index) } {
                                    polygon points={ (line(points)) (format!("{:.1},{HEIGHT} {:.1},{HEIGHT}", x(*last), x(*first))) } {}
                                    polyline points=(line(points)) {}
                                }
                            }
                        }
                        @for time_ms in series.iter().take(1).flat_map(|(_, points)| points.keys()) {
                            line.probe x1=(x(*time_ms).round()) x2=(x(*time_ms).round()) y1="0" y2=(HEIGHT) {
                                title {
                                    (readable(*time_ms)) " UTC"
                                    @for (name, points) in series { @if let Some(value) = points.get(time_ms) { "\n" (name) " " ((self.format)(*value)) } }
                                }
                            }
                        }
                    }
                    div.times aria-hidden="true" { span { (ago(minutes)) } span { (ago(minutes / 2)) } span { "now" } }
                }
            }
        }
    }
}

/// The next of 2, 4, 6, 10, 20, … times a power of `base`. Its half is round too.
fn round_up(value: u64, base: u64) -> u64 {
    let unit = base.pow(value.checked_ilog(base).unwrap_or(0));
    let steps =
        [2, 4, 6, 10, 20, 40, 60, 100, 200, 400, 600, base].map(|step| unit.saturating_mul(step));
    steps.into_iter().find(|top| *top >= value).unwrap_or(u64::MAX)
}
