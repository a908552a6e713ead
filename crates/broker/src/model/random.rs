//! Random names.

/// `prefix` and `length` random characters of 5 bits each; valid in a DNS label.
pub(crate) fn name(prefix: &str, length: usize) -> String {
    const ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
    let mut bytes = vec![0; length];
    aws_lc_rs::rand::fill(&mut bytes).expect("AWS-LC aborts if it has no random numbers");
    let random = bytes
        .iter()
        .map(|it| char::from(ALPHABET[usize::from(it % 32)]));
    prefix.chars().chain(random).collect()
}
