//! YAML with positions: what is refused, and where it says the fault is.
#![allow(clippy::unwrap_used)]

use std::path::Path;

use config::document::{MAX_BYTES, MAX_DEPTH, Position, Value, parse, text_of};
use config::guard::GuardConfig;
use config::route::RouteFile;

fn faults(text: &str) -> Vec<(usize, usize, String, String)> {
    parse(text)
        .faults
        .into_iter()
        .map(|fault| {
            let Position { line, column } = fault.position;
            (line, column, fault.field, fault.reason.message)
        })
        .collect()
}

/// The one fault of a text must be at this place and say this.
#[track_caller]
fn refused(text: &str, line: usize, column: usize, says: &str) {
    let found = faults(text);
    assert_eq!(found.len(), 1, "{found:?}");
    let (at_line, at_column, _, message) = &found[0];
    assert!(message.contains(says), "{message}");
    assert_eq!((*at_line, *at_column), (line, column), "{message}");
}

#[test]
fn keys_and_values_know_where_they_stand() {
    let root = parse("# c\n\"ä\":  1\nlist:\n  - x\n  - {y: ~}\r\nlast: \"q\"\n")
        .root
        .unwrap();
    let Value::Mapping(entries) = root.value else {
        panic!()
    };
    let at = |line, column| Position { line, column };
    assert_eq!(entries[0].key, "ä");
    assert_eq!(entries[0].key_position, at(2, 1));
    assert_eq!(entries[0].value.position, at(2, 7));
    let Value::Sequence(items) = &entries[1].value.value else {
        panic!()
    };
    assert_eq!(items[0].position, at(4, 5));
    let Value::Mapping(inner) = &items[1].value else {
        panic!()
    };
    assert_eq!(inner[0].key_position, at(5, 6));
    assert_eq!(entries[2].key_position, at(6, 1));
    assert_eq!(entries[2].value.position, at(6, 7));
}

#[test]
fn an_absent_value_stands_where_its_key_stands() {
    let root = parse("a:\nb: 1\n").root.unwrap();
    let Value::Mapping(entries) = root.value else {
        panic!()
    };
    assert_eq!(entries[0].value.value, Value::Null);
    assert_eq!(entries[0].value.position, Position { line: 1, column: 1 });
}

#[test]
fn a_key_twice() {
    refused(
        "a: 1\nb: 2\na: 3\n",
        3,
        1,
        "duplicate field `a`; first given in line 1",
    );
    let nested = faults("x:\n  - {a: 1, a: 2}\n");
    assert_eq!(nested[0].2, "x[0].a");
    // Also when one of them is written as a number and one as text.
    refused("1: x\n'1': y\n", 2, 1, "duplicate field");
}

#[test]
fn aliases_and_merge_keys_are_expanded() {
    let text = "a: &x {p: 1, q: 1}\nb: &y {q: 2, r: &z two}\nc: {<<: [*x, *y], p: 3}\nd: [*z, *x]\ne: {<<: *y}\n";
    let document = parse(text);
    assert_eq!(document.faults, []);
    let json = document.root.unwrap().to_json();
    assert_eq!(json["c"], serde_json::json!({"p": 3, "q": 1, "r": "two"}));
    assert_eq!(json["d"], serde_json::json!(["two", {"p": 1, "q": 1}]));
    assert_eq!(json["e"], json["b"]);
    refused("a: {<<: 1}\n", 1, 9, "merges mappings");
    refused("a: &x [*x]\n", 1, 8, "inside the value");
    let deep = format!("{}{}", "[".repeat(MAX_DEPTH - 1), "]".repeat(MAX_DEPTH - 1));
    refused(&format!("a: &x {deep}\nb: [*x]\n"), 2, 5, "nested deeper");
}

#[test]
fn tags_are_refused() {
    refused("a: !!str 1\n", 1, 4, "tags");
    refused("a: !local {b: 1}\n", 1, 4, "tags");
}

#[test]
fn an_alias_bomb_is_refused_in_no_time() {
    let mut text = "a0: &a0 [x,x,x,x,x,x,x,x,x]\n".to_owned();
    for level in 1..30 {
        let below = level - 1;
        text += &format!(
            "a{level}: &a{level} [{}]\n",
            vec![format!("*a{below}"); 9].join(",")
        );
    }
    let found = faults(&text);
    assert!(
        matches!(&found[..], [(6, _, _, it)] if it.contains("more than 1 MiB")),
        "{found:?}"
    );
}

#[test]
fn more_than_one_document() {
    refused("a: 1\n---\nb: 2\n", 2, 1, "more than one YAML document");
    assert!(faults("---\na: 1\n...\n").is_empty());
}

#[test]
fn nothing_at_all() {
    for text in ["", "\n", "# only a comment\n", "---\n", "~"] {
        refused(text, 1, 1, "contains no settings");
    }
}

#[test]
fn depth_is_bounded() {
    let nested = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
    assert!(faults(&nested(MAX_DEPTH)).is_empty());
    refused(
        &nested(MAX_DEPTH + 1),
        1,
        MAX_DEPTH + 1,
        "nested deeper than 64",
    );
    // Beyond 255 the parser underneath gives up first; either way nothing overflows a stack.
    assert_eq!(faults(&"[".repeat(500_000)).len(), 1);
    let keys: String = (0..200).map(|depth| " ".repeat(depth) + "a:\n").collect();
    assert!(faults(&keys)[0].3.contains("nested deeper"));
}

#[test]
fn length_is_bounded() {
    let text = format!("a: {}", "x".repeat(MAX_BYTES));
    refused(&text, 1, 1, "the limit is 1048576");
    let error = text_of(text.as_bytes(), Path::new("f.yaml")).unwrap_err();
    assert!(
        error
            .to_string()
            .starts_with("f.yaml:1:1: is 1048579 bytes long"),
        "{error}"
    );
}

#[test]
fn bytes_that_are_not_utf_8() {
    let error = text_of(b"a: 1\nb: \xff\n", Path::new("f.yaml")).unwrap_err();
    assert!(
        error.to_string().contains("is not UTF-8 (line 2)"),
        "{error}"
    );
    assert_eq!(text_of(b"a: 1\n", Path::new("f.yaml")).unwrap(), "a: 1\n");
}

/// The parser underneath takes NUL for the end: what follows must not be ignored.
#[test]
fn control_characters() {
    refused("a: 1\nb: \0\nc: 2\n", 2, 4, "U+0000");
    refused("a: \"\u{7}\"\n", 1, 5, "U+0007");
}

#[test]
fn a_byte_order_mark_moves_nothing() {
    let root = parse("\u{FEFF}a: 1\n").root.unwrap();
    let Value::Mapping(entries) = root.value else {
        panic!()
    };
    assert_eq!(entries[0].key_position, Position::START);
}

#[test]
fn what_cannot_name_a_field() {
    refused("? [a]\n: 1\n", 1, 3, "cannot be a field's name");
    refused("? {a: 1}\n: 1\n", 1, 3, "cannot be a field's name");
    refused(": 1\n", 1, 1, "needs a name");
}

#[test]
fn syntax_errors_come_with_advice() {
    let fault = |text: &str| parse(text).faults.remove(0);
    let tab = fault("a:\n\tb: 1\n");
    assert_eq!(tab.position.line, 2);
    assert!(tab.reason.help.unwrap().contains("not with tabs"));
    let address = fault("a:\n  - [::]:443\n");
    assert!(
        address
            .reason
            .help
            .unwrap()
            .contains("IPv6 address in quotes")
    );
    assert!(parse("a: [1\n").root.is_none());
    let reserved = fault("a: @x\n").reason.help.unwrap();
    assert!(reserved.contains("begins with `@`"), "{reserved}");
    let colon = fault("a: x: y\n").reason.help.unwrap();
    assert!(colon.contains("a colon and a space"), "{colon}");
}

/// Everybody's first host rule. What follows it is read as well.
#[test]
fn a_star_without_quotes() {
    for (text, quoted) in [
        ("a: *.acme.example.org\nb: [1\n", "\"*.acme.example.org\""),
        (
            "a: [*-apps-7.k8s.example.org, b]\nb: [1\n",
            "\"*-apps-7.k8s.example.org\"",
        ),
        ("- host: *.x.org # all\n  b: !c 1\n", "\"*.x.org\""),
    ] {
        let faults = parse(text).faults;
        assert_eq!(faults.len(), 2, "{faults:?}");
        let help = faults[0].reason.help.as_ref().unwrap();
        assert!(
            help.ends_with(&format!("quotes around it: {quoted}")),
            "{help}"
        );
    }
}

/// As PyYAML, go-yaml and editors read them.
#[test]
fn spacing_that_is_no_indentation() {
    let plain = parse("a: [\"x\", \"y\"]\nb: 1\nc: {d: 2}\n")
        .root
        .unwrap()
        .to_json();
    for text in [
        "a: [\n  \"x\",\n  \"y\"\n]\nb: 1\nc: {\n  d: 2\n}\n",
        "a: [\n\"x\",\n\"y\",\n]\nb:\t1\nc:\t{d:\t2}\n",
        "a:\t[\"x\",\t\"y\"]\t\nb: \t1\t# one\nc:\n  d:\t2\n",
        "a:\r\n- \"x\"\r\n- \"y\"\r\nb: 1 \r\nc:\r\n    d: 2",
    ] {
        let parsed = parse(text);
        assert_eq!(parsed.faults, [], "{text:?}");
        assert_eq!(parsed.root.unwrap().to_json(), plain, "{text:?}");
    }
}

#[test]
fn characters_that_look_like_others_are_named() {
    let told = |text: &str| {
        let error = RouteFile::parse(text, Path::new("f.yaml")).unwrap_err();
        error.to_string()
    };
    for (c, name) in [
        ('\u{A0}', "a no-break space (U+00A0)"),
        ('\u{202F}', "a no-break space (U+202F)"),
        ('\u{2003}', "a typographic space (U+2003)"),
        ('\u{200B}', "an invisible character (U+200B)"),
        ('\u{FEFF}', "an invisible character (U+FEFF)"),
    ] {
        for text in [
            format!("tenant:{c}acme\nupstreams: {{}}\nroutes: []\n"),
            format!("tenant: acme{c}\nupstreams: {{}}\nroutes: []\n"),
            format!("tenant: \"acme{c}\"\nupstreams: {{}}\nroutes: []\n"),
            format!("te{c}nant: acme\nupstreams: {{}}\nroutes: []\n"),
            format!("tenant: acme\nupstreams: {{}}\nroutes:\n{c} - host: a.org\n"),
        ] {
            let told = told(&text);
            assert!(told.contains(name), "{text:?}: {told}");
        }
    }
    let curly =
        "tenant: acme\nupstreams: {}\nroutes: [{host: \u{201C}*.a.org\u{201D}, upstream: w}]\n";
    assert!(told(curly).contains("column 17 contains a typographic quotation mark (U+201C)"));
    let dash = "tenant: acme\nupstreams: {}\nroutes:\n  \u{2013} host: a.org\n    upstream: w\n";
    assert!(told(dash).contains("dash (U+2013)"), "{}", told(dash));
    // In a comment it is nobody's fault.
    let comment = "tenant: \"\" # caf\u{E9}\u{A0}\u{201C}x\u{201D}\nupstreams: {}\nroutes: []\n";
    assert!(!told(comment).contains("U+"), "{}", told(comment));
}

/// Followed to the letter, advice leads to a file that is read, with the meaning it had.
#[test]
fn advice_can_be_followed() {
    let guard = |cluster: &str, bpf: &str| {
        format!(
            "cluster: {cluster}\nbpf: {bpf}\nnode: w1\nrole: worker\naddresses: [10.0.0.1]\n\
             pods: {{ranges: [10.244.0.0/16]}}\n"
        )
    };
    let read = |text: &str| GuardConfig::parse(text, Path::new("f.yaml"));
    let told = |text: &str| read(text).unwrap_err().to_string();
    for name in ["007", "0x1f", "1e3", "true", "12"] {
        let told = told(&guard(name, "tcx"));
        let advised = format!("put quotes around it: \"{name}\"");
        assert!(told.contains(&advised), "{told}");
        let followed = read(&guard(&format!("\"{name}\""), "tcx")).unwrap();
        assert_eq!(followed.cluster, name);
    }
    // No quotes make names of these.
    for name in ["1.5", "True", "-7"] {
        let told = told(&guard(name, "tcx"));
        assert!(!told.contains("put quotes"), "{told}");
    }
    let told = told(&guard("acme", "false"));
    assert!(told.contains("write \"off\" with the quotes"), "{told}");
    assert!(read(&guard("acme", "\"off\"")).is_ok());
}

#[test]
fn text_as_windows_saves_it() {
    let text = "a: \"ä𝄞\"\r\n";
    let units: Vec<u16> = "\u{FEFF}"
        .encode_utf16()
        .chain(text.encode_utf16())
        .collect();
    let file = Path::new("f.yaml");
    for bytes in [
        units
            .iter()
            .flat_map(|it| it.to_le_bytes())
            .collect::<Vec<u8>>(),
        units.iter().flat_map(|it| it.to_be_bytes()).collect(),
        format!("\u{FEFF}{text}").into_bytes(),
    ] {
        let read = text_of(&bytes, file).unwrap();
        assert_eq!(read, text);
        assert_eq!(parse(&read).root, parse(text).root);
        let cut = text_of(&bytes[..bytes.len() - 1], file);
        assert!(cut.is_err() || bytes[0] == 0xEF);
    }
}
