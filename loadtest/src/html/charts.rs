//! Which charts a report has. One run has a line for each of its flows or figures, a comparison one for each
//! contender; what an earlier run had there is dashed.

use serde_json::Value;

use super::chart::{Chart, Line, Scale, Stall};
use crate::report::Report;

/// How the columns of each flow begin, and what its latencies are called.
const FLOWS: [(&str, &str); 4] = [
    ("", "acknowledged"),
    ("read_", "read"),
    ("past_", "read from the past"),
    ("sink_", "delivered"),
];

type Points = Vec<(f64, f64)>;

pub fn charts(report: &Report, against: Option<&Value>) -> Vec<String> {
    let charts = match report.columns() {
        Some(contenders) => of_comparison(report, against, &contenders),
        None => of_run(report, against),
    };
    charts.into_iter().flatten().collect()
}

fn of_run(report: &Report, against: Option<&Value>) -> Vec<Option<String>> {
    let now = report.series.as_ref();
    let earlier = against.and_then(|json| json.get("series"));
    let over_time = |title: &str, unit, y, columns: &[(String, &str)]| {
        let lines = columns.iter().map(|(column, label)| {
            let (now, earlier) = (track(now, column), track(earlier, column));
            (*label, now, earlier)
        });
        let stalls = stalls(now, &columns[0].0, None);
        draw(title, unit, (Scale::Seconds, y), lines, stalls)
    };
    let rates = FLOWS.map(|(prefix, flow)| (format!("{prefix}mb_per_s"), flow));
    let mut charts = vec![over_time("Throughput", "MB/s", Scale::Linear, &rates)];
    for (prefix, flow) in FLOWS {
        let columns = ["p50", "p99", "max"].map(|what| (format!("{prefix}{what}_ms"), what));
        let title = format!("Latency until {flow}");
        charts.push(over_time(&title, "ms", Scale::Log, &columns));
    }
    let curves = report.curves.iter().map(|(flow, curve)| {
        let earlier = against.and_then(|json| json.get("latency_curves")?.get(flow));
        (flow.as_str(), quantiles(Some(curve)), quantiles(earlier))
    });
    let axes = (Scale::Nines, Scale::Log);
    charts.push(draw(
        "Latency by percentile",
        "ms",
        axes,
        curves,
        Vec::new(),
    ));
    let cores = [("broker_cores", "brokers"), ("own_cores", "harness")];
    let cores = cores.map(|(column, label)| (column.to_string(), label));
    charts.push(over_time("CPU", "cores", Scale::Linear, &cores));
    let memory = [("broker_rss_mb".to_string(), "brokers")];
    charts.push(over_time("Memory", "MB", Scale::Linear, &memory));
    charts
}

/// Series and curves are those of each contender's median run, by its name.
fn of_comparison(
    report: &Report,
    against: Option<&Value>,
    contenders: &[&str],
) -> Vec<Option<String>> {
    let now = report.series.as_ref();
    let earlier = against.and_then(|json| json.get("series"));
    let over_time = |title: &str, unit, y, column: &str| {
        let lines = contenders.iter().map(|name| {
            let of = |series: Option<&Value>| track(series?.get(*name), column);
            (*name, of(now), of(earlier))
        });
        let stalls = contenders.iter().enumerate().flat_map(|(colour, name)| {
            stalls(now.and_then(|all| all.get(*name)), column, Some(colour))
        });
        draw(title, unit, (Scale::Seconds, y), lines, stalls.collect())
    };
    let mut charts = Vec::new();
    for (prefix, flow) in FLOWS {
        let title = match prefix {
            "" => "Throughput".to_string(),
            _ => format!("Throughput, {flow}"),
        };
        let column = format!("{prefix}mb_per_s");
        charts.push(over_time(&title, "MB/s", Scale::Linear, &column));
        for what in ["p50", "p99"] {
            let (title, column) = (format!("{what} until {flow}"), format!("{prefix}{what}_ms"));
            charts.push(over_time(&title, "ms", Scale::Log, &column));
        }
        let curves = contenders.iter().map(|name| {
            let of = |curves: Option<&Value>| quantiles(curves?.get(flow));
            let earlier = against.and_then(|json| json.get("latency_curves")?.get(*name));
            (*name, of(report.curves.get(*name)), of(earlier))
        });
        let title = format!("Latency by percentile until {flow}");
        charts.push(draw(
            &title,
            "ms",
            (Scale::Nines, Scale::Log),
            curves,
            Vec::new(),
        ));
    }
    charts.push(over_time("CPU", "cores", Scale::Linear, "broker_cores"));
    charts.push(over_time("Memory", "MB", Scale::Linear, "broker_rss_mb"));
    charts
}

/// Each line has a label, its points, and those of the earlier run. `None` if there is nothing to see.
fn draw<'a>(
    title: &str,
    unit: &'static str,
    (x, y): (Scale, Scale),
    lines: impl Iterator<Item = (&'a str, Option<Points>, Option<Points>)>,
    stalls: Vec<Stall>,
) -> Option<String> {
    let mut drawn = Vec::new();
    for (colour, (label, now, earlier)) in lines.enumerate() {
        let Some(now) = now else { continue };
        drawn.push(Line {
            label: label.to_string(),
            colour,
            other: false,
            points: now,
        });
        drawn.extend(earlier.map(|points| Line {
            label: String::new(),
            colour,
            other: true,
            points,
        }));
    }
    let chart = Chart {
        title: title.to_string(),
        unit,
        lines: drawn,
        stalls,
        x,
        y,
    };
    chart.svg()
}

/// A column over time. An interval without a latency is NaN; the JSON has null there, or 0 if it is from release 0.2.
fn track(series: Option<&Value>, column: &str) -> Option<Points> {
    let numbers = |name: &str| -> Option<Vec<f64>> {
        let values = series?.get(name)?.as_array()?.iter().map(Value::as_f64);
        let is_known = |value: &f64| *value > 0.0 || !name.ends_with("_ms");
        Some(
            values
                .map(|v| v.filter(is_known).unwrap_or(f64::NAN))
                .collect(),
        )
    };
    let points = numbers("seconds")?.into_iter().zip(numbers(column)?);
    Some(points.collect())
}

/// The intervals in which the flow of a latency column moved nothing. Other columns have none.
fn stalls(series: Option<&Value>, column: &str, colour: Option<usize>) -> Vec<Stall> {
    let mut suffixes = ["p50_ms", "p99_ms"].iter();
    let prefix = suffixes.find_map(|suffix| column.strip_suffix(suffix));
    let rates = prefix.and_then(|prefix| track(series, &format!("{prefix}mb_per_s")));
    let both = rates.zip(track(series, column)).unwrap_or_default();
    let (mut stalls, mut from) = (Vec::<Stall>::new(), 0.0);
    for ((to, rate), (_, latency)) in both.0.into_iter().zip(both.1) {
        // Records that were due in the warm-up have no latency either, but they move.
        if rate == 0.0 && latency.is_nan() {
            match stalls.last_mut() {
                Some(last) if last.to == from => last.to = to,
                _ => stalls.push(Stall { from, to, colour }),
            }
        }
        from = to;
    }
    stalls
}

/// How many records took how long: the worst one in ten, hundred, thousand.
fn quantiles(curve: Option<&Value>) -> Option<Points> {
    let points = curve?.as_array()?.iter().filter_map(|point| {
        let quantile = point.get(0)?.as_f64()?;
        Some((quantile.min(0.99999), point.get(1)?.as_f64()?))
    });
    Some(points.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_interval_without_acknowledgements_is_a_stall() {
        let series = json!({
            "seconds": [1, 2, 3, 4, 5], "mb_per_s": [9, 9, 0, 0, 9], "p50_ms": [null, 20, null, 0, 900]
        });
        let found = stalls(Some(&series), "p50_ms", None);
        let found: Vec<_> = found.iter().map(|stall| (stall.from, stall.to)).collect();
        assert_eq!(found, [(2.0, 4.0)]);
        let mut report = Report::new("produce");
        report.series = Some(series);
        let [throughput, latency] = &charts(&report, None)[..] else {
            panic!("there are two columns");
        };
        assert!(!throughput.contains("stall"), "{throughput}");
        assert!(latency.contains(">stall<") && !latency.contains("NaN"));
        // The two points are not connected, and the axis does not reach down to zero.
        assert_eq!(latency.matches("h0").count(), 2, "{latency}");
        assert!(!latency.contains(">0.001<"), "{latency}");
    }

    #[test]
    fn a_comparison_has_a_line_for_each_contender() {
        let series = json!({
            "seconds": [1, 2], "mb_per_s": [40, 60], "p99_ms": [1, 2], "broker_cores": [1, 1], "broker_rss_mb": [5, 6]
        });
        let mut report = Report::new("produce, 1 broker");
        report.value("columns", "", "", json!(["kafka", "ottla"]));
        report.series = Some(json!({"kafka": series, "ottla": series}));
        for name in ["kafka", "ottla"] {
            let curve = json!([[0.5, 1.0], [0.99, 7.0]]);
            report.curve(name, json!({"acknowledged": curve}));
        }
        let alone = charts(&report, None);
        assert_eq!(
            alone.len(),
            5,
            "throughput, p99, percentiles, CPU, memory: {alone:?}"
        );
        for chart in &alone {
            assert!(
                chart.contains(">kafka<") && chart.contains(">ottla<"),
                "{chart}"
            );
            assert!(!chart.contains("other"), "{chart}");
        }
        let earlier = serde_json::to_value(&report).unwrap();
        for chart in charts(&report, Some(&earlier)) {
            let dashed = ["line c0 other", "line c1 other"];
            assert!(dashed.iter().all(|line| chart.contains(line)), "{chart}");
        }
    }
}
