use std::fmt::Write as _;

use proptest::prelude::*;
use proptest::sample::select;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_RSA_SHA256};

use super::*;
use crate::pki::{Authority, Pair};

/// PEM as others write it: 64 columns and line feeds.
fn unix(text: &str) -> String {
    text.replace("\r\n", "\n")
}

fn pair() -> (Authority, Pair) {
    let authority = Authority::new("one");
    let pair = authority.server("a.example.org");
    (authority, pair)
}

/// As `printf %s "$(cat FILE)"` has it.
fn open_ended(text: &str) -> String {
    unix(text).trim_end().to_owned()
}

#[test]
fn blocks_that_were_joined_without_a_line_end_are_all_read() {
    let (authority, pair) = pair();
    let joined = [
        &authority.pem,
        &pair.key,
        &pair.chain,
        &authority.revoking(&[&pair]),
    ];
    let joined = joined.map(|text| open_ended(text)).concat();
    let authorities = authorities(joined.as_bytes()).unwrap();
    assert_eq!(
        authorities.to_pem(),
        unix(&format!("{}{}", authority.pem, pair.chain))
    );
    let key = parse_key(joined.as_bytes()).unwrap();
    assert_eq!(key_to_pem(&key), unix(&pair.key));
    assert_eq!(revocation_lists(joined.as_bytes()).unwrap().len(), 1);
}

#[test]
fn a_block_is_read_however_its_lines_are_written() {
    let (_, pair) = pair();
    let text = unix(&pair.chain);
    let expected = certificates(text.as_bytes()).unwrap();
    let indented: String = text.lines().fold(String::new(), |mut all, line| {
        let _ = writeln!(all, "      {line}\t ");
        all
    });
    for written in [
        text.replace('\n', " "),
        text.replace('\n', "\r\n"),
        text.replace('\n', "\r"),
        text.replace('\n', "\n\n"),
        text.replace('\n', "\\n"),
        format!("\"{}\"", text.replace('\n', "\\r\\n")),
        format!("\u{feff}{text}"),
        format!("{text}\u{feff}"),
        format!("Bag Attributes\n  friendlyName: the end-entity certificate\n{text}"),
        format!("# -----BEGIN CERTIFICATE-----\n# old\n# -----END CERTIFICATE-----\n{text}"),
        text.replace("CERTIFICATE", "X509 CERTIFICATE"),
        indented,
    ] {
        assert_eq!(
            certificates(written.as_bytes()).unwrap(),
            expected,
            "{written}"
        );
    }
}

#[test]
fn a_key_is_known_by_what_it_is_whatever_its_label() {
    let (_, pair) = pair();
    for label in ["RSA PRIVATE KEY", "EC PRIVATE KEY"] {
        let text = pair.key.replace("PRIVATE KEY", label);
        assert_eq!(
            key_to_pem(&parse_key(text.as_bytes()).unwrap()),
            unix(&pair.key)
        );
    }
}

#[test]
fn a_damaged_text_is_refused_by_its_line() {
    let (authority, pair) = pair();
    let one = unix(&authority.pem);
    let two = unix(&pair.chain);
    let count = one.lines().count();
    let body = two.lines().nth(2).unwrap();
    for damaged in [
        two.replace("-----END CERTIFICATE-----", ""),
        two.replace("-----BEGIN CERTIFICATE-----", ""),
        two.replace("-----BEGIN", "----BEGIN"),
        two.replace("-----BEGIN", "–––BEGIN"),
        two.replace("-----END", "---END"),
        two.replace("BEGIN ", "BEGIN"),
        two.replace("END CERTIFICATE", "END X509 CRL"),
        two.replace("CERTIFICATE-----\nM", "CERTIFICATE----\nM"),
        two.replace("-----", ""),
        two.replace(body, ""),
        two.replace(body, &body[1..]),
        two.replace(body, &format!("{body}é")),
        two.replace(body, &format!("{body}\n{body}")),
        two.lines().skip(1).take(3).collect::<String>(),
        format!("# mine {}", two.replace('\n', " ")),
    ] {
        let text = format!("{one}{damaged}");
        match certificates(text.as_bytes()) {
            Err(PemProblem::InvalidPem(fault)) => {
                assert!(
                    (count..=text.lines().count() + 1).contains(&fault.line),
                    "{fault}\n{damaged}"
                );
            }
            other => panic!("{other:?}\n{damaged}"),
        }
    }
}

#[test]
fn other_forms_are_named() {
    let (authority, pair) = pair();
    let (chain, key) = pair.der();
    let pem = unix(&pair.chain);
    let utf16: Vec<u8> = pem.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let with_mark = [&b"\xff\xfe"[..], &utf16].concat();
    let base64 = |bytes: &[u8]| STANDARD.encode(bytes).into_bytes();
    let begins = |rest: &[u8]| [&[0x30, 0x82, 0x01, 0x00][..], rest, &[0; 256]].concat();
    let pkcs12 = begins(&[2, 1, 3, 0x30]);
    let pkcs7 = begins(&[6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 2]);
    let old = unix(&pair.key).replace(
        "KEY-----\nM",
        "KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: DES-EDE3-CBC,0A\n\nM",
    );
    let labelled = |label: &str| pem.replace("CERTIFICATE", label).into_bytes();
    for (text, word) in [
        (chain[0].to_vec(), "is DER"),
        (key.secret_der().to_vec(), "is DER"),
        (
            KeyPair::generate_for(&rcgen::PKCS_ED25519)
                .unwrap()
                .serialize_der(),
            "is DER",
        ),
        (utf16, "UTF-16"),
        (with_mark, "UTF-16"),
        (pkcs12.clone(), "PKCS#12"),
        (base64(&pkcs12), "PKCS#12"),
        (pkcs7.clone(), "PKCS#7"),
        (base64(&pkcs7), "PKCS#7"),
        (labelled("PKCS7"), "PKCS#7"),
        (base64(pem.as_bytes()), "still base64-encoded"),
        (base64(pair.key.as_bytes()), "still base64-encoded"),
        (base64(&chain[0]), "without BEGIN"),
        (old.into_bytes(), "is encrypted"),
        (labelled("ENCRYPTED PRIVATE KEY"), "is encrypted"),
        (labelled("OPENSSH PRIVATE KEY"), "OpenSSH"),
        (labelled("TRUSTED CERTIFICATE"), "openssl x509"),
    ] {
        let problems = [
            certificates(&text).unwrap_err(),
            parse_key(&text).unwrap_err(),
        ];
        let named = problems
            .iter()
            .any(|problem| problem.to_string().contains(word));
        assert!(named, "{word}: {problems:?}");
    }
    drop(authority);
}

#[test]
fn a_short_key_and_a_certificate_without_names_are_told_in_words() {
    // openssl genrsa 1024; a key of a book, as it were: it opens nothing.
    let short = [
        &[0x30, 0x82, 0x00, 0x8a, 2, 1, 0, 2, 0x81, 0x81, 0, 0x80][..],
        &[1; 127],
        &[2, 1, 3],
    ]
    .concat();
    let mut text = String::new();
    write_block(&mut text, "RSA PRIVATE KEY", &short);
    let problem = parse_key(text.as_bytes()).unwrap_err().to_string();
    assert!(problem.contains("1024 bits"), "{problem}");
    // A version that is not told is version 1 (RFC 5280, section 4.1).
    write_block(&mut text, "CERTIFICATE", &[0x30, 5, 0x30, 3, 2, 1, 1]);
    let problem = parse_chain(text.as_bytes()).unwrap_err().to_string();
    assert!(problem.contains("version 1"), "{problem}");
}

/// Real blocks, each with what it is.
fn real() -> Vec<(Kind, String)> {
    let (authority, pair) = pair();
    let rsa = KeyPair::generate_for(&PKCS_RSA_SHA256).unwrap();
    let other = authority.sign(&["b.example.org"], &PKCS_ECDSA_P256_SHA256, (2020, 2090));
    let list = authority.revoking(&[&pair, &other]);
    vec![
        (Kind::Certificate, unix(&authority.pem)),
        (Kind::Certificate, unix(&pair.chain)),
        (Kind::Certificate, unix(&other.chain)),
        (Kind::PrivateKey, unix(&pair.key)),
        (Kind::PrivateKey, unix(&rsa.serialize_pem())),
        (Kind::RevocationList, unix(&list)),
    ]
}

/// What people and programs do to a file, hardly ever all at once.
fn treated(text: &str, how: usize, at: usize) -> String {
    let cut = at % (text.len() + 1);
    match how {
        0 => text.to_owned(),
        1 => text.trim_end().to_owned(),
        2 => text.replace('\n', " "),
        3 => text.replace('\n', "\r\n"),
        4 => text.replace('\n', ""),
        5 => text.replace('\n', "\r"),
        6 => text
            .lines()
            .fold(String::new(), |all, line| all + "  " + line + " \n"),
        7 => format!("\u{feff}{text}"),
        8 => format!("# about it\n{text}subject=CN = x\n"),
        // From here on something is lost or added.
        9 => text[..cut].to_owned(),
        10 => text[cut..].to_owned(),
        11 => format!("{}{}", &text[..cut], &text[(cut + 1).min(text.len())..]),
        _ => format!("{}\n{}", &text[..cut], &text[cut..]),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn joined_blocks_are_read_whole_or_refused(
        parts in prop::collection::vec((0..6usize, 0..13usize, 0..4000usize), 1..5),
    ) {
        static REAL: std::sync::OnceLock<Vec<(Kind, String)>> = std::sync::OnceLock::new();
        let real = REAL.get_or_init(real);
        let mut text = String::new();
        let mut whole = true;
        for &(which, how, at) in &parts {
            text.push_str(&treated(&real[which].1, how, at));
            whole &= how < 9;
        }
        let blocks = read_blocks(text.as_bytes());
        prop_assert!(!whole || blocks.is_ok(), "{:?}", blocks.err());
        if let Ok(blocks) = blocks {
            // What is left of a block may be a few dashes and letters, which are no loss.
            let kept = |&&(which, how, at): &&(usize, usize, usize)| {
                let text = treated(&real[which].1, how, at);
                how < 9 || text.trim().len() >= 24
            };
            let wanted: Vec<Kind> = parts.iter().filter(kept).map(|part| real[part.0].0).collect();
            let found: Vec<Kind> = blocks.iter().map(|block| block.kind).collect();
            prop_assert_eq!(found, wanted, "{}", text);
        }
    }

    #[test]
    fn no_bytes_make_it_panic_or_repeat_them(
        start in select(vec![&b""[..], b"-----BEGIN ", b"-----BEGIN PRIVATE KEY-----\n", b"0\x82"]),
        secret in "([G-Z][0-9]){8,32}",
        rest in prop_oneof![Just(Vec::new()), prop::collection::vec(any::<u8>(), 0..200)],
        end in select(vec!["", "-----\n", "\n-----END PRIVATE KEY-----\n", "\n-----END X-----\n"]),
    ) {
        let text = [start, secret.as_bytes(), &rest, end.as_bytes()].concat();
        let errors = [authorities(&text).err(), parse_key(&text).err(), revocation_lists(&text).err()];
        for error in errors {
            let error = error.expect("random bytes are neither a certificate, a key nor a CRL");
            let message = format!("{error} {error:?}");
            for at in 0..=secret.len() - 6 {
                prop_assert!(!message.contains(&secret[at..at + 6]), "{}", message);
            }
        }
    }
}
