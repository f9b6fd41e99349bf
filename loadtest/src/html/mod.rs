//! A report as a page with charts, which needs nothing from anywhere else: good for a paper, a wiki, a mail.

mod chart;
mod charts;
pub mod rates;

use std::fmt::Write as _;

use serde_json::Value;

use self::charts::charts;
use crate::report::{Report, brief};

const STYLE: &str = include_str!("style.css");

/// `against` is the JSON of another run: dashed lines, and a column of its own.
pub fn page(report: &Report, against: Option<&Value>) -> String {
    let mut out = String::from("<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n");
    out += "<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n";
    let title = escape(&report.scenario);
    let _ = writeln!(
        out,
        "<title>{title}</title>\n<style>\n{STYLE}</style>\n<main>"
    );
    let _ = writeln!(out, "<p class=\"from\">ottla-loadtest, {}</p>", now());
    section(&mut out, report, against, 1);
    if let Some(invocation) = &report.invocation {
        let _ = writeln!(
            out,
            "<p class=\"from\"><code>{}</code></p>",
            escape(invocation)
        );
    }
    out + "</main>\n</html>\n"
}

fn section(out: &mut String, report: &Report, against: Option<&Value>, level: usize) {
    let early = if report.interrupted {
        " (interrupted)"
    } else {
        ""
    };
    let _ = writeln!(
        out,
        "<section><h{level}>{}{early}</h{level}>",
        escape(&report.scenario)
    );
    if let Some(problem) = &report.problem {
        let _ = writeln!(
            out,
            "<p class=\"problem\">Not verified: {}</p>",
            escape(problem)
        );
    }
    let charts = charts(report, against);
    if !charts.is_empty() {
        let _ = writeln!(out, "<div class=\"charts\">{}</div>", charts.concat());
    }
    match report.columns() {
        Some(columns) => comparison(out, report, &columns, against),
        None => figures(out, report, against),
    }
    if !report.notes.is_empty() {
        let notes = report
            .notes
            .iter()
            .map(|note| format!("<li>{}</li>", escape(note)));
        let _ = writeln!(
            out,
            "<ul class=\"notes\">{}</ul>",
            notes.collect::<String>()
        );
    }
    let _ = writeln!(out, "</section>");
    for (i, part) in report.parts.iter().enumerate() {
        let earlier = against.and_then(|json| part.earlier(i, json));
        section(out, part, earlier, 2);
        if against.is_some() && earlier.is_none() {
            let _ = writeln!(out, "<p class=\"from\">The other run has no such part.</p>");
        }
    }
}

/// Label, value and, beside another run, its value and the change.
fn figures(out: &mut String, report: &Report, against: Option<&Value>) {
    let _ = writeln!(out, "<table>");
    if against.is_some() {
        let _ = writeln!(
            out,
            "<tr><th></th><th>this run</th><th>other run</th><th>change</th></tr>"
        );
    }
    let mut label = "";
    for field in report.shown() {
        // A label stands for the lines below it, too.
        label = if field.label.is_empty() {
            label
        } else {
            &field.label
        };
        let _ = write!(
            out,
            "<tr><td>{}</td><td>{}</td>",
            escape(label),
            escape(&field.text)
        );
        if let Some(against) = against {
            let earlier = against.get(&field.name).and_then(Value::as_f64);
            let both = field.value.as_f64().zip(earlier);
            let _ = match both.filter(|(_, earlier)| *earlier != 0.0) {
                Some((now, earlier)) => write!(
                    out,
                    "<td>{}</td><td>{}</td>",
                    brief(earlier),
                    change(now, earlier)
                ),
                None => write!(out, "<td></td><td></td>"),
            };
        }
        let _ = writeln!(out, "</tr>");
    }
    let _ = writeln!(out, "</table>");
}

/// Medians of several contenders with a bar behind each, and their ratios. Beside another run also how far each is
/// from its own median there.
fn comparison(out: &mut String, report: &Report, columns: &[&str], against: Option<&Value>) {
    let of_all = |value: &Value| value.is_string() || value.is_number();
    for field in report.shown().filter(|field| of_all(&field.value)) {
        let (label, text) = (escape(&field.label), escape(&field.text));
        let colon = if label.is_empty() { "" } else { ": " };
        let _ = writeln!(out, "<p>{label}{colon}{text}</p>");
    }
    let (last, others) = columns.split_last().unwrap_or((&"", &[]));
    let heads = columns
        .iter()
        .map(|name| format!("<th>{}</th>", escape(name)));
    let ratios = others
        .iter()
        .map(|name| format!("<th>{last} / {}</th>", escape(name)));
    let heads: String = heads.chain(ratios).collect();
    let better = if others.is_empty() {
        ""
    } else {
        "<th>better</th>"
    };
    let _ = writeln!(
        out,
        "<table class=\"compare\"><tr><th></th>{heads}{better}</tr>"
    );
    for field in report.shown() {
        let Some(members) = field.value.as_object() else {
            continue;
        };
        let median = |name: &&str| median_of(&field.value, name);
        let most = columns.iter().filter_map(median).fold(0.0, f64::max);
        let earlier = against.and_then(|json| json.get(&field.name));
        let _ = write!(out, "<tr><td>{}</td>", escape(&field.label));
        for name in columns {
            let middle = median(name);
            let share = match middle {
                Some(middle) if most > 0.0 => middle / most * 100.0,
                _ => 0.0,
            };
            let value = middle.map_or("-".into(), brief);
            let before = earlier.and_then(|earlier| median_of(earlier, name));
            let both = middle.zip(before.filter(|before| *before != 0.0));
            let change =
                both.map(|(now, before)| format!(" <small>{}</small>", change(now, before)));
            let _ = write!(
                out,
                "<td class=\"bar\" style=\"--share:{share:.0}%\">{value}{}</td>",
                change.unwrap_or_default()
            );
        }
        for name in others {
            let ratio = members
                .get(&format!("{last}_over_{name}"))
                .and_then(Value::as_f64);
            let shown = ratio
                .map(|ratio| format!("{ratio:.2}x"))
                .unwrap_or_default();
            let _ = write!(out, "<td>{shown}</td>");
        }
        if !others.is_empty() {
            let better = field.value["better"].as_str().unwrap_or_default();
            let _ = write!(out, "<td><b>{}</b></td>", escape(better));
        }
        let _ = writeln!(out, "</tr>");
    }
    let _ = writeln!(out, "</table>");
}

fn median_of(figure: &Value, contender: &str) -> Option<f64> {
    figure.get(contender)?.get("median")?.as_f64()
}

fn change(now: f64, earlier: f64) -> String {
    format!("{:+.1}%", (now / earlier - 1.0) * 100.0)
}

pub fn escape(text: &str) -> String {
    let text = text
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;");
    text.replace('"', "&quot;")
}

/// The time in UTC (days since 1970 to a date by eras of 400 years).
fn now() -> String {
    let seconds = crate::batch::now_ms() / 1000;
    let (days, minutes) = (seconds / 86_400 + 719_468, seconds % 86_400 / 60);
    let (era, day) = (days / 146_097, days % 146_097);
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let (day, month) = (day - (153 * month + 2) / 5 + 1, (month + 2) % 12 + 1);
    let year = year + era * 400 + i64::from(month <= 2);
    let (hour, minute) = (minutes / 60, minutes % 60);
    format!("{year}-{month:02}-{day:02} {hour:02}:{minute:02} UTC")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_page_holds_charts_and_both_runs() {
        let mut report = Report::new("produce <b>");
        report.number("mb_per_s", "throughput", 50.0, 1, "MB/s");
        report.curve(
            "acknowledged",
            json!([[0.5, 1.0], [0.99, 7.0], [1.0, 90.0]]),
        );
        let series = json!({"seconds": [1, 2], "mb_per_s": [40, 60], "p50_ms": [1, 1]});
        report.series = Some(series.clone());
        let alone = page(&report, None);
        assert!(alone.contains("produce &lt;b&gt;") && !alone.contains("<b>"));
        assert_eq!(
            alone.matches("<svg").count(),
            3,
            "throughput, latency, percentiles"
        );
        assert!(!alone.contains("class=\"other"));
        let other = json!({"mb_per_s": 40.0, "series": series});
        let both = page(&report, Some(&other));
        assert!(both.contains("+25.0%") && both.contains("other"), "{both}");
        assert!(!both.contains("NaN") && !both.contains("http"), "{both}");
    }

    #[test]
    fn a_comparison_stands_beside_an_earlier_one() {
        let compared = |ottla: f64| {
            let mut row = Report::new("produce, 1 broker");
            row.value("columns", "", "names", json!(["kafka", "ottla"]));
            let medians =
                json!({"kafka": {"median": 50.0}, "ottla": {"median": ottla}, "better": "ottla"});
            row.value("mb_per_s", "mb_per_s", "medians", medians);
            let mut whole = Report::new("compare");
            whole.parts.push(row);
            whole
        };
        let earlier = serde_json::to_value(compared(40.0)).unwrap();
        let both = page(&compared(50.0), Some(&earlier));
        assert!(both.contains("50.0 <small>+25.0%</small>"), "{both}");
        assert!(both.contains("50.0 <small>+0.0%</small>"), "{both}");
        assert!(both.contains("<td><b>ottla</b></td></tr>"), "{both}");
        let other = page(&compared(50.0), Some(&json!({"scenario": "produce"})));
        assert!(other.contains("has no such part"), "{other}");
        assert!(!page(&compared(50.0), None).contains("no such part"));
    }
}
