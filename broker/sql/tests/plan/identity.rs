//! Which edits change a plan's version and its state's identity.

use ottla_sql::plan::{Plan, Stage};

use super::{declared, plan, plan_with, table};

const OVER: &str = "INSERT INTO alerts SELECT card, n, total FROM (
  SELECT *, COUNT(*) OVER (w RANGE INTERVAL '5' MINUTE PRECEDING) AS n,
    SUM(amount) OVER (w ROWS 9 PRECEDING) AS total, LAG(country) OVER w AS previous
  FROM payments WHERE amount > 1 WINDOW w AS (PARTITION BY card ORDER BY ts)) q
WHERE n >= 5";

const WINDOW: &str = "SELECT card, SUM(amount) AS total, COUNT(DISTINCT country) AS countries
FROM TUMBLE(TABLE payments, DESCRIPTOR(ts), INTERVAL '1' HOUR) WHERE amount > 1
GROUP BY window_start, window_end, card HAVING COUNT(*) > 5";

fn edited(sql: &str, (from, to): (&str, &str)) -> Plan {
    assert!(sql.contains(from), "{from}");
    plan(&sql.replace(from, to))
}

/// What the stored values and accumulators mean, in their order.
fn stored(plan: &Plan) -> Vec<String> {
    let (stored, aggregates) = match plan.stage.as_ref().unwrap() {
        Stage::Over(over) => (&over.stored, &[][..]),
        Stage::Window(window) => (&window.stored, &window.aggregates[..]),
    };
    let aggregates = aggregates.iter().map(|call| call.aggregate.to_string());
    stored
        .iter()
        .map(ToString::to_string)
        .chain(aggregates)
        .collect()
}

#[test]
fn state_survives_edits_that_do_not_affect_it() {
    let over = [
        ("n >= 5", "n >= 7 AND total > 100"),
        ("SELECT card, n, total", "SELECT aaa, total, card AS c"),
        ("SELECT card, n, total", "SELECT *"),
        ("'5' MINUTE", "'2' HOUR"),
        ("ROWS 9", "ROWS 3"),
        ("SUM(", "AVG("),
        ("LAG(country)", "LAG(country, 2, 'none')"),
        ("SELECT *,", "SELECT *, LAG(country, 3) OVER w AS first,"),
        ("COUNT(*)", "COUNT(1)"),
        ("alerts", "other"),
        ("payments WHERE amount", "input p WHERE p.amount"),
        (") q", ") q JOIN blocklist b ON q.card = b.card"),
    ];
    let window = [
        ("> 5", "> 50"),
        ("SELECT card,", "SELECT window_end, COUNT(*) + 1 AS n,"),
        (
            "SUM(amount) AS total, COUNT(DISTINCT country)",
            "COUNT(DISTINCT country), SUM(amount) / 2",
        ),
        ("'1' HOUR", "'60' MINUTE"),
    ];
    for (sql, edits) in [(OVER, &over[..]), (WINDOW, &window[..])] {
        let original = plan(sql);
        for &edit in edits {
            let plan = edited(sql, edit);
            assert_eq!(plan.state_id, original.state_id, "{edit:?}");
            assert_eq!(stored(&plan), stored(&original), "{edit:?}");
            assert_ne!(plan.version, original.version, "{edit:?}");
        }
    }
}

#[test]
fn state_changes_with_what_is_stored() {
    let over = [
        ("amount > 1", "amount > 2"),
        ("WHERE amount > 1", ""),
        ("BY card", "BY account"),
        ("BY card", "BY card, country"),
        ("BY ts", "BY created"),
        ("BY ts", "BY _timestamp"),
        ("SUM(amount)", "SUM(fee)"),
        ("SUM(amount)", "SUM(amount * 2)"),
        ("LAG(country)", "LAG(geo.country)"),
        ("LAG(country)", "LAG(`geo.country`)"),
        ("COUNT(*)", "COUNT(*) FILTER (WHERE amount < 5)"),
        ("COUNT(*)", "COUNT(*) FILTER (WHERE amount < 6)"),
        ("payments", "payments JOIN vip v ON card = v.card"),
        ("payments", "payments LEFT JOIN vip v ON card = v.card"),
        (
            "payments",
            "payments JOIN vip v ON card = v.card AND v.active",
        ),
        ("payments", "payments JOIN staff v ON card = v.card"),
    ];
    let window = [
        ("'1' HOUR", "'2' HOUR"),
        ("'1' HOUR", "'1' HOUR, INTERVAL '1' MINUTE"),
        (
            "TUMBLE(TABLE payments",
            "SESSION(TABLE payments PARTITION BY card",
        ),
        ("SUM(", "MAX("),
        ("DISTINCT ", ""),
        ("HAVING COUNT(*) > 5", ""),
        ("card", "account"),
        ("amount > 1", "amount > 2"),
    ];
    let mut seen = vec![plan(OVER).state_id, plan(WINDOW).state_id];
    for (sql, edits) in [(OVER, &over[..]), (WINDOW, &window[..])] {
        for &edit in edits {
            let id = edited(sql, edit).state_id;
            assert!(!seen.contains(&id), "{edit:?}");
            seen.push(id);
        }
    }
}

#[test]
fn state_depends_on_the_types_of_stored_columns_only() {
    let id = |columns: &str| {
        let mut catalog = declared();
        catalog.input = table(&format!("card STRING, country STRING, {columns}"));
        plan_with(OVER, &catalog).state_id
    };
    assert_eq!(
        id("amount DECIMAL(12, 2)"),
        id("note STRING, amount DECIMAL(12, 2), ts BIGINT")
    );
    assert_ne!(id("amount DECIMAL(12, 2)"), id("amount DOUBLE"));
}

#[test]
fn the_row_identity_follows_the_decoded_columns() {
    assert_eq!(edited(OVER, ("n >= 5", "n >= 6")).row_id, plan(OVER).row_id);
    assert_ne!(
        edited(OVER, ("card, n,", "card, shop, n,")).row_id,
        plan(OVER).row_id
    );
}

#[test]
fn a_file_as_people_save_it_has_the_same_identity() {
    for sql in [OVER, WINDOW] {
        let clean = plan(sql);
        for saved in [
            format!("\u{feff}{sql}"),
            sql.replace('\n', " \r\n"),
            format!("-- old Mac\r{}", sql.replace('\n', "\r")),
            format!("-- the rule’s “purpose”\n/* two\nlines */ {sql}; -- end"),
            format!("\n\n{sql};\n\n").replace(' ', "\t "),
            sql.to_lowercase(),
            sql.replace("amount", "`amount`"),
        ] {
            let plan = plan(&saved);
            assert_eq!(
                (&plan.version, &plan.state_id),
                (&clean.version, &clean.state_id),
                "{saved}"
            );
        }
    }
}
