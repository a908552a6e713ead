//! Writing to the terminal, where a reader may go away. Text may come from anybody, so it is made [`printable`] first.

use std::fmt::Write as _;
use std::io::{self, Write};

use crate::colour::{self, Tone, complaint};

/// Writes to stdout. A reader that has seen enough (`| head`) is no failure.
///
/// # Errors
/// What else can go wrong with stdout, such as a full disk.
pub fn print(text: &str) -> io::Result<()> {
    write_stdout(&printable(text))
}

/// As [`print`], with the first line in the colour of how things are.
///
/// # Errors
/// As [`print`].
pub fn print_toned(text: &str, tone: Tone) -> io::Result<()> {
    write_stdout(&colour::toned(&printable(text), tone))
}

fn write_stdout(text: &str) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    match stdout
        .write_all(text.as_bytes())
        .and_then(|()| stdout.flush())
    {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

/// Says on stderr why a program ends.
pub fn fail(program: &str, reason: &str) {
    let (label, reason) = (colour::label(program), printable(reason));
    write_stderr(&format!("{label}: {reason}\n"));
}

/// Writes to stderr. There is nowhere to report that it is closed.
pub fn complain(text: &str) {
    write_stderr(&printable(text));
}

/// Writes each warning to stderr, on a line of its own.
pub fn warn(warnings: &[String]) {
    for warning in warnings {
        complain(&format!("warning: {warning}\n"));
    }
}

fn write_stderr(text: &str) {
    let _ = io::stderr().lock().write_all(complaint(text).as_bytes());
}

/// Replaces what could redraw or reorder text on a terminal by an escape such as `\u001b`: control characters other than
/// newline and tab, line separators, and bidirectional controls (Unicode's UAX #9). JSON keeps its meaning.
#[must_use]
pub fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.replace("\r\n", "\n").chars() {
        let is_escaped = match character {
            '\n' | '\t' => false,
            '\u{61c}' | '\u{200e}' | '\u{200f}' => true,
            '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => true,
            other => other.is_control(),
        };
        if is_escaped {
            // Writing to a String cannot fail.
            let _ = write!(shown, "\\u{:04x}", u32::from(character));
        } else {
            shown.push(character);
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_that_steers_a_terminal_is_printed() {
        assert_eq!(printable("ä\t✓\r\n"), "ä\t✓\n");
        assert_eq!(
            printable("\x1b[2J\r\x08\x7f\u{9b}\u{202e}\u{2066}"),
            r"\u001b[2J\u000d\u0008\u007f\u009b\u202e\u2066"
        );
    }
}
