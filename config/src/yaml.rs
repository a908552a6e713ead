//! Values as YAML for people to read. What a user wrote stays within its quotes.

use std::fmt::Write as _;

use serde_json::Value;

/// A document.
#[must_use]
pub fn document(value: &Value) -> String {
    let mut text = String::new();
    write(&mut text, value, 0);
    if !text.ends_with('\n') {
        text.push('\n');
    }
    text.trim_start_matches('\n').to_owned()
}

/// Writes what follows a key, a dash, or the beginning.
fn write(text: &mut String, value: &Value, depth: usize) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (name, value) in fields {
                begin(text, depth);
                text.push_str(&scalar(name));
                text.push(':');
                write(text, value, depth + 1);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for item in items {
                begin(text, depth);
                text.push('-');
                match item {
                    // The first field stands beside the dash.
                    Value::Object(fields) if !fields.is_empty() => {
                        let mut inner = String::new();
                        write(&mut inner, item, depth + 1);
                        text.push(' ');
                        text.push_str(inner.trim_start());
                    }
                    other => write(text, other, depth + 1),
                }
            }
        }
        Value::String(string) => {
            let _ = write!(text, " {}", scalar(string));
        }
        // Numbers, booleans, null, [] and {} are the same in both.
        other => {
            let _ = write!(text, " {other}");
        }
    }
}

fn begin(text: &mut String, depth: usize) {
    text.push('\n');
    text.push_str(&"  ".repeat(depth));
}

/// Plain where no reader of YAML 1.1 or 1.2 takes it for something else, else in double quotes as in JSON.
fn scalar(string: &str) -> String {
    match can_be_plain(string) {
        true => string.to_owned(),
        false => double_quoted(string),
    }
}

/// Whether every reader of YAML 1.1 or 1.2 takes this text for a string even without quotes.
#[must_use]
pub fn can_be_plain(string: &str) -> bool {
    const WORDS: [&str; 10] = [
        "true", "false", "yes", "no", "on", "off", "null", "y", "n", "inf",
    ];
    string.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && string
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c))
        && !WORDS.contains(&string.to_ascii_lowercase().as_str())
}

/// A string in double quotes, which every reader of YAML 1.1 or 1.2 reads back unchanged.
#[must_use]
pub fn double_quoted(string: &str) -> String {
    let mut quoted = String::from("\"");
    for c in string.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '\n' => quoted.push_str("\\n"),
            c if c == ' ' || c.is_ascii_graphic() => quoted.push(c),
            c => {
                let _ = write!(quoted, "\\U{:08x}", u32::from(c));
            }
        }
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::document;

    #[test]
    fn it_reads_like_a_file_written_by_hand() {
        let value = json!({
            "kind": "Config",
            "list": [{"a": 1, "b": [true]}, "x", []],
            "map": {"empty": {}, "no": "no", "text": "a: b\n\u{e4}\"", "version": "1.20"},
        });
        let expected = r#"kind: Config
list:
  - a: 1
    b:
      - true
  - x
  - []
map:
  empty: {}
  "no": "no"
  text: "a: b\n\U000000e4\""
  version: "1.20"
"#;
        assert_eq!(document(&value), expected);
    }
}
