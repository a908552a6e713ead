//! Colours, where a terminal shows them and nobody has said `NO_COLOR`.

use std::io;

use anstream::{AutoStream, ColorChoice};
use anstyle::{AnsiColor, Style};

const STRONG: Style = Style::new().bold();
const GOOD: Style = AnsiColor::Green.on_default();
const DOUBTFUL: Style = AnsiColor::Yellow.on_default().bold();
const BAD: Style = AnsiColor::Red.on_default().bold();
const HELPFUL: Style = AnsiColor::Cyan.on_default();

/// How something is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    /// As it should be.
    Good,
    /// Somebody should look at it.
    Doubtful,
    /// It does not do what it is for.
    Bad,
}

/// Text for stdout whose first line says how things are.
pub(crate) fn toned(text: &str, tone: Tone) -> String {
    if AutoStream::choice(&io::stdout()) == ColorChoice::Never {
        return text.to_owned();
    }
    let style = match tone {
        Tone::Good => GOOD,
        Tone::Doubtful => DOUBTFUL,
        Tone::Bad => BAD,
    };
    let (first, rest) = text.split_once('\n').unwrap_or((text, ""));
    format!("{style}{first}{style:#}\n{rest}")
}

/// Text for stderr, as it is shown there.
pub(crate) fn complaint(text: &str) -> String {
    match is_shown() {
        true => text.split_inclusive('\n').map(of_line).collect(),
        false => text.to_owned(),
    }
}

/// The name of whoever complains.
pub(crate) fn label(name: &str) -> String {
    match is_shown() {
        true => format!("{BAD}{name}{BAD:#}"),
        false => name.to_owned(),
    }
}

fn is_shown() -> bool {
    AutoStream::choice(&io::stderr()) != ColorChoice::Never
}

/// What is wrong stands out, and so do its place and what helps.
fn of_line(line: &str) -> String {
    let text = line.trim_start();
    let (indent, end) = (&line[..line.len() - text.len()], text.trim_end().len());
    let (text, end) = text.split_at(end);
    if text.ends_with('^') && text.contains('|') {
        let (before, caret) = text.split_at(text.len() - 1);
        return format!("{indent}{before}{BAD}{caret}{BAD:#}{end}");
    }
    let labels = [
        ("error: ", BAD),
        ("warning: ", DOUBTFUL),
        ("help: ", HELPFUL),
    ];
    let label = labels
        .into_iter()
        .find(|(label, _)| text.starts_with(label));
    let marked = label.map(|(label, style)| (label.len() - 1, style));
    let Some((length, style)) = marked.or_else(|| Some((place(text)?, STRONG))) else {
        return line.to_owned();
    };
    let (label, rest) = text.split_at(length);
    format!("{indent}{style}{label}{style:#}{rest}{end}")
}

/// How long `FILE:LINE:COLUMN:` is, if the text begins with one.
fn place(text: &str) -> Option<usize> {
    let length = text.find(": ")?;
    let mut parts = text[..length].rsplit(':');
    let mut is_number = || parts.next()?.parse::<u32>().ok();
    is_number()?;
    is_number()?;
    parts.next().map(|_| length + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_places_and_carets_stand_out_and_nothing_else() {
        let shown = |text: &str| {
            let text: String = text.split_inclusive('\n').map(of_line).collect();
            text.replace('\u{1b}', "~")
        };
        let errors = "a b/router.yaml:4:10: workers: is no number\n  4 | workers: x\n    |          ^\nhelp: try 2\n";
        assert_eq!(
            shown(errors),
            "~[1ma b/router.yaml:4:10:~[0m workers: is no number\n  4 | workers: x\n    |          \
             ~[1m~[31m^~[0m\n~[36mhelp:~[0m try 2\n"
        );
        for plain in [
            "1 error\n",
            "router: no such file\n",
            "  \n",
            "",
            "12:30: x\n",
        ] {
            assert_eq!(shown(plain), plain);
        }
    }
}
