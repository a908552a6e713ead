//! Which licence the file `LICENSE` of a release means.

/// The SPDX expression: the file's only line, behind `SPDX-License-Identifier:`, or known by the licence's own words.
pub(super) fn spdx(text: &str) -> Option<String> {
    let text = text.trim();
    if !text.contains('\n') && is_expression(text) {
        return Some(text.to_owned());
    }
    let named = text
        .lines()
        .find_map(|line| line.split_once("SPDX-License-Identifier:"));
    if let Some((_, named)) = named {
        let named = named.trim();
        return is_expression(named).then(|| named.to_owned());
    }
    by_its_words(text).map(str::to_owned)
}

/// The licences of nearly all releases that a cluster is made of. Whoever lists several in one file has to say what holds.
fn by_its_words(text: &str) -> Option<&'static str> {
    let words: String = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let alone = words.len() < 2_000;
    if words.starts_with("Apache License Version 2.0, January 2004") {
        Some("Apache-2.0")
    } else if alone && words.contains("Permission is hereby granted, free of charge") {
        Some("MIT")
    } else if alone && words.contains("Redistribution and use in source and binary forms") {
        let third = words.contains("Neither the name");
        Some(if third {
            "BSD-3-Clause"
        } else {
            "BSD-2-Clause"
        })
    } else {
        None
    }
}

/// `Apache-2.0`, `MIT OR Apache-2.0`, `GPL-2.0-only WITH Linux-syscall-note` (SPDX 2.3, annex D).
pub(super) fn is_expression(text: &str) -> bool {
    let id = |word: &str| {
        let word = word.trim_matches(['(', ')']);
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-+".contains(&byte);
        !word.is_empty() && word.bytes().all(plain)
    };
    let words: Vec<&str> = text.split(' ').collect();
    let joined = |(index, word): (usize, &&str)| match index % 2 {
        0 => id(word),
        _ => matches!(*word, "AND" | "OR" | "WITH"),
    };
    words.len() % 2 == 1 && text.len() <= 200 && words.iter().enumerate().all(joined)
}
