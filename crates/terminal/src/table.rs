//! Tables for people: columns as wide as what stands in them, folded where a terminal is narrower.

use comfy_table::{ContentArrangement, Table, presets};

/// A head and rows. A cell stays on one line, unless stdout is a terminal without the room for it.
#[must_use]
pub fn table<const N: usize>(
    head: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    #[cfg(unix)]
    let width = rustix::termios::tcgetwinsize(std::io::stdout()).map_or(0, |it| it.ws_col);
    #[cfg(not(unix))]
    let width = 0;
    // A terminal that does not know its width says 0.
    drawn(head, rows, (width > 0).then_some(width))
}

fn drawn<const N: usize>(
    head: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
    width: Option<u16>,
) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(head);
    table.add_rows(rows);
    if let Some(width) = width {
        table
            .set_content_arrangement(ContentArrangement::Dynamic)
            .set_width(width);
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt() + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_folded_where_there_is_no_room() {
        let rows = || [["a.example.org", "it answers with status 503"].map(str::to_owned)];
        let wide = "HOST           WHY NOT\na.example.org  it answers with status 503\n";
        assert_eq!(drawn(["HOST", "WHY NOT"], rows(), None), wide);
        assert_eq!(drawn(["HOST", "WHY NOT"], rows(), Some(80)), wide);
        let narrow = drawn(["HOST", "WHY NOT"], rows(), Some(34));
        assert!(narrow.lines().count() == 3, "{narrow}");
        assert!(narrow.lines().all(|it| it.len() <= 34), "{narrow}");
    }
}
