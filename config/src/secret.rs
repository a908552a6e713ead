//! Secrets that stand where the path of their file belongs, and how messages keep quiet about them.
//!
//! Nobody can tell for sure what is a secret. What is certain enough is refused as a path; what merely looks like one
//! is not repeated, which costs nobody more than a glance at the file.

use std::borrow::Cow;
use std::path::Path;

use crate::error::InvalidValue;

/// How tokens of all sorts begin: ours, those of Vault, Git hosts, clouds and chats, and JSON Web Tokens.
const PREFIXES: [&str; 15] = [
    "gatehouse_",
    "gatehouse-operator_",
    "ghr_",
    "gho_",
    "ghp_",
    "ghs_",
    "ghu_",
    "github_pat_",
    "glpat-",
    "hvs.",
    "hvb.",
    "xoxb-",
    "AKIA",
    "eyJ",
    "LS0tLS1CRUdJTi",
];
/// Characters of a run that may be random: 64 bits in hexadecimal digits are 16.
const RANDOM: usize = 20;

/// Refuses a text that is a secret and no path. The reason does not repeat it.
///
/// # Errors
/// It is one.
pub fn check_path(text: &str) -> Result<(), InvalidValue> {
    if !is_secret(text) {
        return Ok(());
    }
    let message = "expected a file path, but this looks like the secret itself";
    Err(InvalidValue::new(message)
        .help("put the secret in a file that only its owner can read, and give that file's path"))
}

/// Whether a text is a secret, and surely no path.
#[must_use]
pub fn is_secret(text: &str) -> bool {
    let text = text.trim();
    if text.contains("-----BEGIN") || text.contains("PRIVATE KEY") || text.contains('\n') {
        return true;
    }
    let is_path = text.starts_with(['/', '.', '~']) || has_ending(text);
    // Names may begin the same, but do not go on like this.
    let goes_on = |rest: &str| {
        let next = rest.as_bytes().get(..12).unwrap_or_default();
        next.iter().any(u8::is_ascii_digit) && next.iter().all(u8::is_ascii_alphanumeric)
    };
    let has_prefix = PREFIXES
        .iter()
        .any(|prefix| text.strip_prefix(prefix).is_some_and(goes_on));
    // A JSON Web Token has dots, and a path rarely begins like one.
    let is_web_token = text.starts_with("eyJ") && text.matches('.').count() == 2;
    is_web_token || !is_path && (has_prefix || looks_random(text))
}

/// A text for a message, with stars in place of everything that looks like a secret. Its length stays.
#[must_use]
pub fn without_secrets(text: &str) -> Cow<'_, str> {
    let is_end = |c: char| c.is_whitespace() || "`'\"{}[](),;:".contains(c);
    let text = without_passwords(text);
    if !text.split(is_end).any(is_worth_hiding) {
        return text;
    }
    let mut shown = String::with_capacity(text.len());
    for piece in text.split_inclusive(is_end) {
        let word = piece.trim_end_matches(is_end);
        if is_worth_hiding(word) {
            shown.extend(word.chars().map(|_| '*'));
            shown.push_str(&piece[word.len()..]);
        } else {
            shown.push_str(piece);
        }
    }
    Cow::Owned(shown)
}

/// Masks the credentials in URLs such as `http://user:password@host`.
fn without_passwords(text: &str) -> Cow<'_, str> {
    if !text.contains('@') {
        return Cow::Borrowed(text);
    }
    let mask = |word: &str| match (word.find(':'), word.rfind('@')) {
        (Some(colon), Some(at)) if colon < at => {
            let stars = "*".repeat(word[colon + 1..at].chars().count());
            [&word[..=colon], &stars, &word[at..]].concat()
        }
        _ => word.to_owned(),
    };
    text.split_inclusive(char::is_whitespace)
        .map(mask)
        .collect()
}

/// The start of a line of a file for a message; its columns stay where they are. Of a key that was pasted into the file
/// nothing is left but blanks and stars.
pub(crate) fn shown_line<'a>(lines: &[&'a str], index: usize) -> Option<Cow<'a, str>> {
    // Longer than any key. A file can be a megabyte long, and have hundreds of errors.
    const LINES: usize = 200;
    const BYTES: usize = 1000;
    let start = |line: &'a str| &line[..line.floor_char_boundary(BYTES)];
    let is_boundary = |line: &&str| line.contains("-----BEGIN ") || line.contains("-----END ");
    let line = start(lines.get(index)?);
    let earlier = lines[..index].iter().rev().take(LINES);
    let last = earlier.map(|line| start(line)).find(is_boundary);
    if !is_boundary(&line) && last.is_none_or(|last| last.contains("-----END ")) {
        return Some(without_secrets(line));
    }
    let star = |c: char| if c.is_whitespace() { c } else { '*' };
    Some(Cow::Owned(line.chars().map(star).collect()))
}

/// A path for a message.
#[must_use]
pub fn shown(path: &Path) -> String {
    let text = path.to_string_lossy();
    // Relative paths were joined to a folder.
    let last = text.rsplit('/').next().unwrap_or_default();
    if text.contains("-----BEGIN") || text.contains('\n') {
        return "(not shown: it looks like a secret)".to_owned();
    }
    match is_secret(last) {
        true => format!(
            "{}(not shown: it looks like a secret)",
            &text[..text.len() - last.len()]
        ),
        false => text.into_owned(),
    }
}

fn is_worth_hiding(word: &str) -> bool {
    word.len() >= 16 && (is_secret(word) || word.split(['.', '-', '_']).any(looks_random))
}

fn has_ending(text: &str) -> bool {
    text.rsplit_once('.').is_some_and(|(_, ending)| {
        (1..=5).contains(&ending.len()) && ending.bytes().all(|c| c.is_ascii_lowercase())
    })
}

/// Whether letters and digits take turns as they do in random text and not in names: `registry2024production` has two
/// turns, 32 random hexadecimal digits some 14.
fn looks_random(text: &str) -> bool {
    let runs = text.split(|c: char| !c.is_ascii_alphanumeric() && !"+/=".contains(c));
    runs.filter(|run| run.len() >= RANDOM).any(|run| {
        let bytes = run.as_bytes();
        let turns = bytes
            .windows(2)
            .filter(|pair| pair[0].is_ascii_digit() != pair[1].is_ascii_digit());
        turns.count() >= (run.len() / 8).max(4)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRETS: [&str; 13] = [
        "gatehouse_0123456789abcdef_5a5a",
        "gatehouse-operator_0123456789abcdef_5a5a",
        "ghr_0123456789abcdef_5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a",
        "gate_0123456789abcdef_1f9ac37be05d48261f9ac37be05d48261f9ac37be05d48261f9ac37be05d4826",
        "hvs.CAESIJlWZ0Fhd0JqTnBPc2Rm",
        "glpat-abc4efghijklmnopqrst",
        "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJhIn0.c2lnbmF0dXJl",
        "9f86d081884c7d659a2feaa0c55ad015",
        "q3Zk8+Ym1fP0sT7uV2xW4yA6bC8dE0g=",
        "-----BEGIN PRIVATE KEY----- MIGH",
        "-----BEGIN PRIVATE KEY-----\nMIGHAgEAMBMGByq\n-----END PRIVATE KEY-----\n",
        "LS0tLS1CRUdJTiBQUklWQVRFIEtFWS0tLS0t",
        "  ghr_0123456789abcdef_5a5a5a5a5a5a\n",
    ];

    const PATHS: [&str; 16] = [
        "gho_operators_of_production_2024",
        "token",
        "certs/shop.key",
        "/run/credentials/router.service/token",
        "/var/lib/containers/9f86d081884c7d659a2feaa0c55ad015/key",
        "/9f86d081884c7d659a2feaa0c55ad015",
        "9f86d081884c7d659a2feaa0c55ad015.token",
        "ghr_token",
        "gatehouse_registrar",
        "ghr_production.token",
        "registry-token-acme-production-2024",
        "registry2024productioncluster",
        "MyRegistryTokenForTheProduction",
        "3f2504e0-4f89-11d3-9a0c-0305e82c3301.pem",
        "~/keys/a",
        "kubernetes-admin@cluster-7",
    ];

    #[test]
    fn a_secret_is_told_from_a_path_and_never_repeated() {
        for secret in SECRETS {
            let reason = check_path(secret).unwrap_err().to_string();
            assert!(reason.contains("expected a file path"), "{reason}");
            let longest = secret
                .split_whitespace()
                .max_by_key(|word| word.len())
                .unwrap();
            if longest.len() < 16 {
                continue;
            }
            let line = format!("credentials: {{token: \"{longest}\", nam: 1}}");
            assert!(!without_secrets(&line).contains(longest), "{line}");
            assert_eq!(without_secrets(&line).chars().count(), line.chars().count());
            assert!(
                !shown(&Path::new("/etc/gatehouse").join(secret)).contains(longest),
                "{secret}"
            );
        }
        for path in PATHS {
            assert_eq!(check_path(path), Ok(()), "{path}");
            assert_eq!(
                shown(Path::new(path)).contains("not shown"),
                path.starts_with("/9f"),
                "{path}"
            );
        }
    }

    #[test]
    fn lines_of_a_key_are_hidden_and_long_ones_are_cut() {
        let text = "a: b\nkey: |\n  -----BEGIN PRIVATE KEY-----\n  MIGH\n  -----END PRIVATE KEY-----\nc: d";
        let lines: Vec<&str> = text.lines().collect();
        let shown: Vec<_> = (0..7).map(|index| shown_line(&lines, index)).collect();
        let stars = |line: &str| line.replace(|c: char| !c.is_whitespace(), "*");
        for (index, line) in lines.iter().enumerate() {
            let expected = if (2..5).contains(&index) {
                stars(line)
            } else {
                (*line).to_owned()
            };
            assert_eq!(shown[index].as_deref(), Some(&*expected));
        }
        assert_eq!(shown[6], None);
        let long = "é ".repeat(100_000);
        assert!(shown_line(&[&long], 0).unwrap().len() <= 1000);
    }
}
