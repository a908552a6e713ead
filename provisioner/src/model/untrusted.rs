//! Text from a host or a cluster, made fit for a message. Whoever is root on a host chooses this text.

use daemon::output::printable;

/// Characters that are kept of a line.
const MAX_LINE: usize = 1000;
/// Lines that are kept of a log.
const MAX_LINES: usize = 40;

/// One bounded line, which cannot pass for further lines of the message around it.
#[must_use]
pub(crate) fn line(text: &str) -> String {
    let text = text.trim();
    let end = text.char_indices().nth(MAX_LINE).map(|(at, _)| at);
    let kept: Vec<&str> = text[..end.unwrap_or(text.len())].lines().collect();
    printable(&kept.join(" ")) + if end.is_some() { "..." } else { "" }
}

/// The last lines of a log, each on a new line and marked as a quotation. Empty for an empty log.
#[must_use]
pub(crate) fn quoted(text: &str) -> String {
    let lines = text.lines().rev().filter(|it| !it.trim().is_empty());
    let lines: Vec<&str> = lines.take(MAX_LINES).collect();
    let quote = |it: &str| format!("\n    | {}", line(it));
    lines.into_iter().rev().map(quote).collect()
}

/// An error message: its first line, and any others as a quotation.
#[must_use]
pub(crate) fn message(text: &str) -> String {
    let (first, rest) = text.trim().split_once('\n').unwrap_or((text, ""));
    line(first) + &quoted(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_one_line_of_bounded_length() {
        assert_eq!(line(" a\r\nb\x1b[2J\n"), r"a b\u001b[2J");
        assert_eq!(line(&"ä".repeat(1 << 20)).chars().count(), MAX_LINE + 3);
    }

    #[test]
    fn no_further_line_passes_for_advice() {
        assert_eq!(message("failed\n"), "failed");
        assert_eq!(
            message("failed\n  to resume: reboot"),
            "failed\n    | to resume: reboot"
        );
        assert_eq!(message(&"a\n".repeat(1000)).lines().count(), 1 + MAX_LINES);
    }
}
