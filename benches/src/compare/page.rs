//! The HTML page with the table and the distributions of both systems.

use std::fmt;

use crate::latency::Latencies;
use crate::spread::Spread;

use super::report::Row;

/// The page. It needs no scripts and no other files.
pub(crate) struct Page<'a> {
    /// What describes the measurement, for example the kernel and its version.
    pub(crate) facts: &'a [(&'static str, String)],
    pub(crate) notes: &'a [String],
    pub(crate) rows: &'a [Row],
    pub(crate) charts: &'a [Chart],
}

/// The latencies of one test.
pub(crate) struct Chart {
    name: String,
    /// Milliseconds, at evenly spaced positions of the horizontal axis.
    varve: Vec<f64>,
    kafka: Vec<f64>,
}

const HEAD: &str = r#"<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8"/>
<meta name="viewport" content="width=device-width, initial-scale=1"/>
<title>varve and Apache Kafka</title>
<style>
:root { color-scheme: light dark; --varve: #0b62c4; --kafka: #b04a00; --line: #8885; --soft: #636363 }
@media (prefers-color-scheme: dark) { :root { --varve: #6cb2ff; --kafka: #ffa35c; --soft: #a5a5a5 } }
body { margin: 0 auto; padding: 1rem; max-width: 68rem; font: 1rem/1.45 system-ui, sans-serif }
h1 { font-size: 1.5rem } h2 { font-size: 1.2rem; margin-top: 2.5rem } h3 { font-size: 1rem; margin: 0 }
dl { display: grid; grid-template-columns: max-content 1fr; gap: .2rem 1rem }
dt, small, thead, p { color: var(--soft) } dd { margin: 0; overflow-wrap: anywhere }
table { border-collapse: collapse; width: 100%; font-variant-numeric: tabular-nums }
th, td { padding: .5rem .8rem .5rem 0; text-align: left; font-weight: normal; vertical-align: top }
tr { border-bottom: 1px solid var(--line) } small { display: block }
svg { display: block; width: 100%; overflow: visible } .dots { min-width: 11rem; max-width: 20rem }
.varve { fill: var(--varve); stroke: var(--varve) } .kafka { fill: var(--kafka); stroke: var(--kafka) }
.dots circle, .dots rect { fill-opacity: .45 } .axis { stroke: var(--line) } polyline { stroke-width: 2 }
polyline.varve, polyline.kafka { fill: none } polyline.kafka { stroke-dasharray: 6 3 }
text { font-size: 12px; fill: var(--soft) }
.charts { display: grid; grid-template-columns: repeat(auto-fit, minmax(min(100%, 20rem), 1fr)); gap: 2rem }
.legend span { margin-right: 1.2rem } .legend svg { display: inline; width: 1.8rem; height: .8rem }
@media (max-width: 48rem) {
  thead { display: none } tr { display: grid; grid-template-columns: 1fr 1fr 1fr; padding: .6rem 0 }
  th, td { padding: .1rem .5rem .1rem 0 } th, td.rounds { grid-column: 1 / -1 } .dots { max-width: none }
  td[data-name]::before { content: attr(data-name); display: block; font-size: .8rem; color: var(--soft) }
}
</style>
</head>
<body>
<h1>varve and Apache Kafka</h1>
"#;

const LEGEND: &str = r#"<p class="legend"><span><svg viewBox="0 0 36 16"><circle class="varve" cx="8" cy="8" r="4"/><path class="varve" d="M16 8h20" stroke-width="2"/></svg> varve</span>
<span><svg viewBox="0 0 36 16"><rect class="kafka" x="4" y="4" width="8" height="8"/><path class="kafka" d="M16 8h20" stroke-width="2" stroke-dasharray="6 3"/></svg> Apache Kafka</span></p>
"#;

impl fmt::Display for Page<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{HEAD}<dl>")?;
        for (name, value) in self.facts {
            writeln!(f, "<dt>{}</dt><dd>{}</dd>", escape(name), escape(value))?;
        }
        writeln!(f, "</dl>")?;
        for note in self.notes {
            writeln!(f, "<p>{}</p>", escape(note))?;
        }
        write!(
            f,
            "<h2>Figures</h2>\n\
             <p>Each cell contains the median and, in parentheses, the lowest and the highest value. \
             A ratio is varve’s value divided by Apache Kafka’s in the same round. \
             The scale of each row begins at \
             0. It shows one point for each round, and a line at the median.</p>\n\
             {LEGEND}<table>\n<thead><tr><th>Figure</th><th>varve</th><th>Apache Kafka</th>\
             <th>Ratio</th><th>Rounds</th></tr></thead>\n<tbody>\n"
        )?;
        self.rows.iter().try_for_each(|row| write_row(f, row))?;
        writeln!(f, "</tbody>\n</table>")?;
        if !self.charts.is_empty() {
            write!(
                f,
                "<h2>Latencies</h2>\n\
                 <p>All rounds together, in milliseconds. At p99, 99 % of the records were at least \
                 as fast.</p>\n{LEGEND}<div class=\"charts\">\n"
            )?;
            self.charts.iter().try_for_each(|chart| write_chart(f, chart))?;
            writeln!(f, "</div>")?;
        }
        f.write_str("</body>\n</html>\n")
    }
}

fn write_row(f: &mut fmt::Formatter<'_>, row: &Row) -> fmt::Result {
    let [varve, kafka, ratio] = row.cells();
    let (name, better) = (escape(&row.name), row.better.word());
    let unit = if row.unit.is_empty() { String::new() } else { format!("{}, ", row.unit) };
    write!(
        f,
        "<tr><th scope=\"row\">{name}<small>{unit}{better} is better</small></th>\
         <td data-name=\"varve\">{varve}</td><td data-name=\"Apache Kafka\">{kafka}</td>\
         <td data-name=\"Ratio\">{ratio}</td><td class=\"rounds\">"
    )?;
    write_rounds(f, row)?;
    writeln!(f, "</td></tr>")
}

/// Draws the values of all rounds on a scale that begins at 0.
fn write_rounds(f: &mut fmt::Formatter<'_>, row: &Row) -> fmt::Result {
    let highest = row.varve.iter().chain(&row.kafka).copied().fold(f64::MIN_POSITIVE, f64::max);
    let x = |value: f64| 6.0 + 188.0 * value / highest;
    write!(f, "<svg class=\"dots\" viewBox=\"0 0 200 32\" aria-hidden=\"true\">")?;
    write!(f, "<path class=\"axis\" d=\"M6 0v32M6 8h188M6 24h188\"/>")?;
    for (class, y, values) in [("varve", 8, &row.varve), ("kafka", 24, &row.kafka)] {
        for value in values {
            let x = x(*value);
            match class {
                "varve" => write!(f, "<circle class=\"varve\" cx=\"{x:.1}\" cy=\"{y}\" r=\"4\"/>")?,
                _ => write!(
                    f,
                    "<rect class=\"kafka\" x=\"{:.1}\" y=\"{}\" width=\"7\" height=\"7\"/>",
                    x - 3.5,
                    f64::from(y) - 3.5
                )?,
            }
        }
        if let Some(spread) = Spread::of(values.clone()) {
            let (x, top) = (x(spread.median), y - 7);
            write!(f, "<path class=\"{class}\" d=\"M{x:.1} {top}v14\" stroke-width=\"2\"/>")?;
        }
    }
    write!(f, "</svg>")
}

/// The number of steps of a latency curve.
const STEPS: u8 = 60;
/// The labels of the horizontal axis.
const SHARES: [(&str, f64); 4] = [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999)];

/// The share of the records at `position` (0 to 1) of the horizontal axis. The axis has the same
/// length for 0 to 90 %, 90 to 99 % and 99 to 99.9 %.
fn share(position: f64) -> f64 {
    1.0 - 10_f64.powf(-3.0 * position)
}

/// The reverse of [`share`].
fn position(share: f64) -> f64 {
    -(1.0 - share).log10() / 3.0
}

/// One chart for each test of varve.
pub(crate) fn charts(
    varve: &mut [(String, Latencies)],
    kafka: &mut [(String, Latencies)],
) -> Vec<Chart> {
    let mut charts = Vec::new();
    for (name, latencies) in varve {
        let peer = kafka.iter_mut().find(|peer| peer.0 == *name);
        charts.push(Chart {
            name: name.clone(),
            varve: curve(latencies),
            kafka: peer.map(|peer| curve(&mut peer.1)).unwrap_or_default(),
        });
    }
    charts
}

fn curve(latencies: &mut Latencies) -> Vec<f64> {
    let shares = (0..=STEPS).map(|step| share(f64::from(step) / f64::from(STEPS)));
    shares.filter_map(|share| latencies.percentile_ms(share)).collect()
}

/// Draws the latencies of a test. The vertical axis is logarithmic.
fn write_chart(f: &mut fmt::Formatter<'_>, chart: &Chart) -> fmt::Result {
    let exponents = || chart.varve.iter().chain(&chart.kafka).map(|ms| ms.max(0.001).log10());
    let bottom = exponents().fold(f64::INFINITY, f64::min).floor().min(2.0);
    let top = exponents().fold(bottom + 1.0, f64::max).ceil();
    let x = |position: f64| 44.0 + 300.0 * position;
    let y = |exponent: f64| 180.0 - 170.0 * (exponent - bottom) / (top - bottom);
    let name = escape(&chart.name);
    write!(
        f,
        "<div><h3>{name}</h3><svg viewBox=\"0 0 360 204\" role=\"img\" aria-label=\"{name}\">"
    )?;
    for (label, share) in SHARES {
        let x = x(position(share));
        write!(f, "<path class=\"axis\" d=\"M{x:.1} 10V180\"/>")?;
        write!(f, "<text x=\"{x:.1}\" y=\"198\" text-anchor=\"middle\">{label}</text>")?;
    }
    for exponent in bottom as i32..=top as i32 {
        let (y, ms) = (y(f64::from(exponent)), 10_f64.powi(exponent));
        write!(f, "<path class=\"axis\" d=\"M44 {y:.1}H344\"/>")?;
        write!(f, "<text x=\"38\" y=\"{:.1}\" text-anchor=\"end\">{ms}</text>", y + 4.0)?;
    }
    for (class, curve) in [("varve", &chart.varve), ("kafka", &chart.kafka)] {
        write!(f, "<polyline class=\"{class}\" points=\"")?;
        for (step, ms) in curve.iter().enumerate() {
            let x = x(step as f64 / f64::from(STEPS));
            write!(f, "{x:.1},{:.1} ", y(ms.max(0.001).log10()))?;
        }
        write!(f, "\"/>")?;
    }
    writeln!(f, "</svg></div>")
}

/// Replaces the characters that have a meaning in HTML.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::report::{Figure, rows};
    use super::*;

    /// Checks that each element is closed in the right order.
    fn assert_well_formed(page: &str) {
        let elements = page.strip_prefix("<!doctype html>").expect("it begins with its type");
        let mut open = Vec::new();
        for part in elements.split('<').skip(1) {
            let (tag, text) = part.split_once('>').expect("a tag ends before the next one");
            assert!(!text.contains('>'), "unescaped text: {text}");
            assert_eq!(tag.matches('"').count() % 2, 0, "open quotes: {tag}");
            let name = tag.split(' ').next().expect("a split has a first part");
            match name.strip_prefix('/') {
                Some(name) => assert_eq!(open.pop(), Some(name)),
                None if tag.ends_with('/') => {}
                None => open.push(name),
            }
        }
        assert_eq!(open, Vec::<&str>::new());
    }

    #[test]
    fn the_page_is_well_formed_and_contains_each_row() {
        let varve = [Figure::lower("a < b & c", "ms", 2.0), Figure::higher("speed", "MB/s", 0.0)];
        let kafka = [Figure::lower("a < b & c", "ms", 4.0)];
        let mut latencies = Latencies::default();
        (1..1_000).for_each(|micros| latencies.record(Duration::from_micros(micros)));
        let charts = charts(
            &mut [("all".into(), latencies), ("none".into(), Latencies::default())],
            &mut [],
        );
        let page = Page {
            facts: &[("Command", "just compare --folder \"/a b\"".to_owned())],
            notes: &["The run ended early: <nothing>.".to_owned()],
            rows: &rows(&varve, &kafka),
            charts: &charts,
        };
        let page = page.to_string();
        assert_well_formed(&page);
        for text in ["a &lt; b &amp; c", "speed", ">0.50<", "&quot;/a b&quot;", "&lt;nothing&gt;"] {
            assert!(page.contains(text), "{text} is missing");
        }
        assert!(!page.contains("NaN") && !page.contains("inf"), "a number is not finite");
    }

    #[test]
    fn positions_are_the_reverse_of_shares() {
        for (_, expected) in SHARES {
            assert!((share(position(expected)) - expected).abs() < 1e-9);
        }
    }
}
