//! A table with one column of figures.

use crate::report::shown;

/// Rows that are printed as they are added, and as a table at the end.
#[derive(Debug, Default)]
pub(crate) struct Figures(Vec<(String, f64)>);

impl Figures {
    #[expect(clippy::print_stderr, reason = "progress of a run of minutes")]
    pub(crate) fn add(&mut self, title: impl std::fmt::Display, figure: f64) {
        eprintln!("{title}: {figure:.2}");
        self.0.push((title.to_string(), figure));
    }

    /// Prints the table as Markdown, and returns it.
    pub(crate) fn print(&self) -> String {
        Self::print_columns(&[("Tombolo", self)])
    }

    /// Prints tables with the same rows side by side, and returns the result.
    #[expect(clippy::print_stdout, reason = "the result of a command line tool")]
    pub(crate) fn print_columns(columns: &[(&str, &Self)]) -> String {
        let heads = Vec::from_iter(columns.iter().map(|it| it.0)).join(" | ");
        let mut table = format!("\n| | {heads} |\n|---|{}\n", "--:|".repeat(columns.len()));
        for (row, (title, _)) in columns[0].1.0.iter().enumerate() {
            let cells = Vec::from_iter(columns.iter().map(|it| shown(Some(it.1.0[row].1))));
            table += &format!("| {title} | {} |\n", cells.join(" | "));
        }
        print!("{table}");
        table
    }
}

/// The value below which this share (0 to 1) of the values lies; 0 of none.
pub(crate) fn quantile(values: &[f64], share: f64) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let last = sorted.len().saturating_sub(1);
    let index = (share * last as f64).round() as usize;
    sorted.get(index).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::quantile;

    #[test]
    fn quantiles_are_values() {
        let values: Vec<f64> = (1..=101).rev().map(f64::from).collect();
        for (share, expected) in [(0.0, 1.0), (0.5, 51.0), (0.99, 100.0), (1.0, 101.0)] {
            assert!(
                (quantile(&values, share) - expected).abs() < f64::EPSILON,
                "{share}"
            );
        }
        assert!(quantile(&[], 0.5).abs() < f64::EPSILON);
    }
}
