//! Characters that come along when a line is copied from a web page, a chat or a word processor. They look like what YAML
//! means by something, or like nothing at all.

/// What a character is called, and what belongs in its place; `None` if it is an ordinary one.
pub(crate) fn look_alike(c: char) -> Option<(&'static str, &'static str)> {
    Some(match c {
        '\u{A0}' | '\u{202F}' => ("a no-break space", "type an ordinary space"),
        '\u{2000}'..='\u{200A}' | '\u{205F}' | '\u{3000}' | '\u{1680}' => {
            ("a typographic space", "type an ordinary space")
        }
        '\u{AD}'
        | '\u{200B}'..='\u{200F}'
        | '\u{202A}'..='\u{202E}'
        | '\u{2060}'..='\u{2069}'
        | '\u{FEFF}' => ("an invisible character", "delete it"),
        '\u{201C}'..='\u{201F}' | '\u{AB}' | '\u{BB}' | '\u{FF02}' => {
            ("a typographic quotation mark", "type \"")
        }
        '\u{2018}'..='\u{201B}' | '\u{2039}' | '\u{203A}' | '\u{FF07}' => {
            ("a typographic quotation mark", "type '")
        }
        '\u{2010}'..='\u{2015}' | '\u{2212}' => ("a typographic dash", "type -"),
        '\u{FF1A}' => ("a full-width colon", "type :"),
        '\u{FF0C}' => ("a full-width comma", "type ,"),
        _ => return None,
    })
}

/// Whether nobody sees a character, or takes it for a space.
pub(crate) fn is_unseen(c: char) -> bool {
    look_alike(c).is_some_and(|(name, _)| name.ends_with("space") || name.ends_with("character"))
}

/// What to do about the first such character of a line, comments aside.
pub(crate) fn advice(line: &str) -> Option<String> {
    // A hostile line can be a megabyte long, and a file can have hundreds of errors on it.
    const READ: usize = 1000;
    let mut before = ' ';
    for (column, c) in line.chars().take(READ).enumerate() {
        if c == '#' && before == ' ' {
            return None;
        }
        if let Some((name, instead)) = look_alike(c) {
            let (code, column) = (u32::from(c), column + 1);
            return Some(format!(
                "column {column} contains {name} (U+{code:04X}): {instead}"
            ));
        }
        before = c;
    }
    None
}
