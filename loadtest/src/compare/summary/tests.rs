//! Which cases the options select, and what the summary makes of their figures.

use super::*;
use crate::args::Cli;
use crate::compare::figures::label;
use crate::compare::round::Measured;
use crate::compare::rows::Step;
use crate::compare::tests::{FLOOR, args};

fn selected(line: &str) -> Result<Vec<String>> {
    let cases = workloads::cases(&args(&format!("--summary {line}")))?;
    let name = |case: &Case| {
        let row = &case.workload.row;
        format!("{} {} {}", row.name, row.brokers, case.client)
    };
    Ok(cases.iter().map(name).collect())
}

#[test]
fn options_select_rows_brokers_and_clients() {
    assert_eq!(
        selected("--scenario produce,return --brokers 3").unwrap(),
        ["produce 3 librdkafka", "produce 3 java", "return 3 own"]
    );
    for client in ["--client java", "--client=java"] {
        let cases = selected(&format!("--scenario produce -- {client}")).unwrap();
        assert_eq!(cases, ["produce 1 java", "produce 3 java"]);
    }
    let chart = selected("--scenario chart").unwrap();
    assert_eq!(chart.len(), 5);
    assert!(chart.iter().all(|case| case.ends_with(" 1 librdkafka")));
    for (wrong, cause) in [
        ("--scenario fan-out", "--scenario fan-out"),
        ("--brokers 2", "--brokers"),
        ("-- --client go", "--client"),
        ("-- --client", "--client"),
    ] {
        let error = selected(wrong).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn unusable_output_files_are_refused_before_the_run() {
    for (line, cause) in [
        ("--scenario produce --chart x.svg", "--chart needs"),
        ("--markdown /dev/null/x.md", "cannot write /dev/null/x.md"),
    ] {
        let args = args(&format!("--summary {line}"));
        let checked = output::check(&args, &workloads::cases(&args).unwrap());
        let error = checked.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn every_case_has_valid_options_and_named_figures() {
    for case in workloads::cases(&args("--summary")).unwrap() {
        let row = &case.workload.row;
        let scenario = match row.steps[row.steps.len() - 1] {
            Step::Run(line) => line,
            Step::Read => "consume",
            Step::Failover { .. } => "failover --command=true",
            _ => "produce",
        };
        let line = format!("x {scenario} {}", case.options.join(" "));
        let parsed = Cli::parse_with_defaults(line.split(' '));
        assert!(parsed.is_ok(), "{line}");
        assert!(row.figures.iter().all(|figure| label(figure) != *figure));
        assert!(case.workload.lines.iter().all(|line| row.counts(line.0)));
    }
}

#[test]
fn a_killed_broker_disturbs_no_later_row() {
    let cases = workloads::cases(&args("--summary")).unwrap();
    let last = |group: &Vec<usize>| cases[group[group.len() - 1]].workload.scenario;
    let last: Vec<&str> = groups(&cases).iter().map(last).collect();
    assert_eq!(last, ["consume-cold", "failover", "return"]);
}

/// Runs `look` on a summary in which `figures` gives each contender's figures by row.
fn with_outcome(
    line: &str,
    figures: impl Fn(&str, &str) -> Vec<(&'static str, f64)>,
    look: impl FnOnce(&Outcome<'_>),
) {
    let args = args(&format!("--summary {line} -- --client=librdkafka"));
    let (cases, interrupt) = (workloads::cases(&args).unwrap(), Interrupt::by_hand().1);
    let names = vec!["kafka", "ottla"];
    let part = |case: &Case| {
        let row = &case.workload.row;
        let account = |name: &&str| {
            let figures = figures(row.name, name).into_iter();
            let round = Measured {
                figures: figures.map(|(name, value)| (name.into(), value)).collect(),
                ..Measured::default()
            };
            Account {
                name: name.to_string(),
                rounds: vec![round],
                failure: None,
            }
        };
        let comparison = Comparison {
            args: &args,
            row,
            brokers: row.brokers,
            client: Some(case.client),
            options: &case.options,
            floor: FLOOR,
            interrupt: &interrupt,
        };
        comparison.report(&names.iter().map(account).collect::<Vec<_>>())
    };
    let parts: Vec<Report> = cases.iter().map(part).collect();
    look(&Outcome {
        args: &args,
        names,
        labels: "Kafka, Ottla".into(),
        rows: cases.iter().zip(&parts).collect(),
        floor: FLOOR,
    });
}

#[test]
fn markdown_has_one_figure_per_cell_and_the_caveats() {
    let figures = |row: &str, contender: &str| match (row, contender) {
        ("produce", "kafka") => vec![("mb_per_s", 200.0), ("jit_cores", 0.5)],
        ("produce", _) => vec![
            ("mb_per_s", 300.0),
            ("broker_cpu_s_per_gb", 1.5),
            ("replicas_share_of_file", 0.6),
        ],
        (_, "kafka") => vec![("share_from_disk", 0.0)],
        _ => vec![("share_from_disk", 0.5)],
    };
    let line = "--scenario produce,consume --brokers 1";
    with_outcome(line, figures, |outcome| {
        let markdown = outcome.markdown();
        for expected in [
            "| Workload | Client | Kafka | Ottla | Ottla / Kafka |\n",
            "| Produce, 1 broker: MB/s | librdkafka | 200 | **300** | 1.50 |\n",
            "| Produce, 1 broker: broker CPU s/GB | librdkafka | - | 1.50 | - |\n",
            "best pattern (O_DIRECT overwrite): MB/s | - | 500 |\n",
            "share of the disk | librdkafka | 0.60 |\n",
            "ottla read 50% from disk",
            "produce, 1 broker, librdkafka (0.50)",
        ] {
            assert!(markdown.contains(expected), "{expected} in {markdown}");
        }
        assert!(!markdown.contains("kafka read"), "{markdown}");
        let table = outcome.table().table(None);
        assert!(table.contains("Produce, 1 broker: MB/s (librdkafka)"));
    });
}

#[test]
fn the_chart_marks_rates_that_were_not_sustained() {
    let figures = |_: &str, contender: &str| {
        let limit = if contender == "kafka" { 40e3 } else { 80e3 };
        vec![("read_p99_ms", 12.0), ("read_records_per_s", limit)]
    };
    with_outcome("--scenario chart", figures, |outcome| {
        let chart = outcome.chart();
        // Kafka's last point, and the legend.
        assert_eq!(chart.matches("class=\"hollow\"").count(), 2, "{chart}");
        assert_eq!(chart.matches(">12.0<").count(), 10, "{chart}");
        assert!(chart.contains(">80,000<") && !chart.contains("NaN"));
    });
    let nothing = |_: &str, _: &str| Vec::new();
    with_outcome("--scenario chart", nothing, |outcome| {
        assert!(!outcome.chart().contains("NaN"));
    });
}
