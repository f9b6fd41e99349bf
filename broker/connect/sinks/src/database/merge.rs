//! Merges consecutive upserts into one statement, although they have different columns or repeat a key.
//!
//! Rows keep their order. A line is folded into the earlier row of its key only if no constraint could tell.

use std::collections::HashMap;
use std::sync::Arc;

use super::batch::{Batch, Line, Target};
use super::catalog::Rules;
use super::config::Action;
use super::table::Generated;

/// Limits the memory for a wide table with few fields in each record.
const CELLS_MAX: usize = 250_000;

/// The escaped value for each column of the table, or `None` if the record lacks the field.
pub type Cells<'a> = Vec<Option<&'a str>>;

pub struct Merged<'a> {
    /// How many lines it covers.
    pub count: usize,
    /// With the columns of all of them.
    pub target: Target,
    pub rows: Vec<Cells<'a>>,
    /// The lines of the rows that have several. The database must still check them.
    pub versions: Vec<Cells<'a>>,
}

pub fn is_compatible(a: &Target, b: &Target) -> bool {
    let is_same_table = Arc::ptr_eq(&a.table, &b.table)
        || a.table.name == b.table.name && a.table.columns == b.table.columns;
    (a.action, b.action) == (Action::Upsert, Action::Upsert)
        && is_same_table
        && a.table.takes_copy
        && a.columns[..a.keys] == b.columns[..b.keys]
        && a.columns()
            .take(a.keys)
            .all(|key| key.generated != Generated::Expression)
}

fn may_fold(row: &Cells<'_>, later: &Cells<'_>, target: &Target, rules: &Rules) -> bool {
    let have_all_checked = || {
        let mut all = rules.columns.iter().zip(row).zip(later);
        all.all(|((rule, old), new)| !rule.is_checked || old.is_some() && new.is_some())
    };
    let mut changed = (0..row.len()).filter(|n| later[*n].is_some() && later[*n] != row[*n]);
    rules.folds
        && changed.all(|n| {
            let (rule, column) = (&rules.columns[n], &target.table.columns[n]);
            // Without a required column, the earlier line may be a bad record.
            let was_complete = row[n].is_some() || column.is_nullable || column.has_default;
            was_complete && !rule.is_related && (!rule.is_checked || have_all_checked())
        })
}

/// Takes as many of the first lines as it can. If keys with different texts are equal, the statement fails, and the
/// search separates them.
pub fn merge<'a>(batch: &'a Batch, lines: &[Line], rules: &Rules) -> Merged<'a> {
    let first = &lines[0].target;
    let (keys, width) = (&first.columns[..first.keys], first.table.columns.len());
    let (mut rows, mut versions, mut count) = (Vec::<Cells<'a>>::new(), Vec::new(), 0);
    // The index of each key's row, and whether that has several lines.
    let mut by_key: HashMap<Cells<'a>, (usize, bool)> = HashMap::new();
    for line in lines.iter().take(CELLS_MAX / width) {
        // A record with only a key updates nothing, and so fires no trigger.
        let is_bare = |target: &Target| !rules.folds && target.columns.len() == target.keys;
        if !is_compatible(first, &line.target) || is_bare(first) != is_bare(&line.target) {
            break;
        }
        let mut cells = vec![None; width];
        for (column, cell) in line.target.columns.iter().zip(batch.cells(line)) {
            cells[*column] = Some(cell);
        }
        // No expression gives the default of an identity column.
        if (0..width).any(|n| {
            rules.columns[n].is_identity && cells[n].is_some() != first.columns.contains(&n)
        }) {
            break;
        }
        let key = keys.iter().map(|column| cells[*column]).collect();
        let (index, is_folded) = by_key.entry(key).or_insert((rows.len(), false));
        match rows.get_mut(*index) {
            None => rows.push(cells),
            Some(row) if may_fold(row, &cells, first, rules) => {
                if !std::mem::replace(is_folded, true) {
                    versions.push(row.clone());
                }
                row.iter_mut()
                    .zip(&cells)
                    .for_each(|(old, new)| *old = new.or(*old));
                versions.push(cells);
            }
            Some(_) => break,
        }
        count += 1;
    }
    let others =
        (0..width).filter(|n| !keys.contains(n) && rows.iter().any(|row| row[*n].is_some()));
    let target = Target {
        table: first.table.clone(),
        action: Action::Upsert,
        columns: keys.iter().copied().chain(others).collect(),
        keys: keys.len(),
    };
    Merged {
        count,
        target,
        rows,
        versions,
    }
}
