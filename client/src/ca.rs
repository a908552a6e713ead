//! The CA bundle of `login --ca`. Only its certificates are saved, because the file may hold a private key as well.

use std::path::Path;

use anyhow::{Context as _, Result};
use certificates::pem;
use reqwest::Certificate;

/// Returns the certificates in a file, as PEM.
pub(crate) fn read(file: &Path) -> Result<String> {
    let bytes = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    // If the file is not text, the PEM parser names its format.
    let text = config::document::decode(&bytes, file);
    let bundle = pem::authorities(text.as_deref().map_or(&bytes, str::as_bytes));
    Ok(bundle.with_context(|| file.display().to_string())?.to_pem())
}

/// Returns the trust anchors in a saved bundle.
pub(crate) fn roots(saved: &str) -> Result<Vec<Certificate>> {
    let certificates = pem::certificates(saved.as_bytes()).map_err(|problem| {
        anyhow::anyhow!("the saved CA bundle {problem}; run `gatehouse login --ca FILE` again")
    })?;
    certificates
        .iter()
        .map(|der| Ok(Certificate::from_der(der)?))
        .collect()
}

/// Removes everything but the certificates from a saved bundle. [`roots`] reports one that cannot be parsed.
pub(crate) fn keep_only_certificates(saved: &mut String) {
    if let Ok(certificates) = pem::certificates(saved.as_bytes()) {
        *saved = pem::chain_to_pem(&certificates);
    }
}

#[cfg(test)]
mod tests {
    use certificates::pki::Authority;

    use super::*;

    fn read_bytes(bytes: &[u8]) -> Result<String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        read(file.path())
    }

    #[test]
    fn every_certificate_and_no_key_is_kept_however_the_file_was_saved() {
        let [first, second] = ["first", "second"].map(Authority::new);
        let key = first.server("broker.example").key;
        let mut joined = [&first.pem, &second.pem, &key]
            .map(|block| block.trim())
            .concat();
        let windows = format!("\u{feff}{}", joined.replace('\n', "\r\n"));
        let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
        let latin1 = [b"# Z\xfcrich\n", joined.as_bytes()].concat();
        let expected = first.pem + &second.pem;
        for bytes in [joined.as_bytes(), windows.as_bytes(), &utf16, &latin1] {
            assert_eq!(read_bytes(bytes).unwrap(), expected);
        }
        assert_eq!(roots(&joined).unwrap().len(), 2);
        keep_only_certificates(&mut joined);
        assert_eq!(joined, expected);
    }

    #[test]
    fn a_file_that_cannot_be_used_whole_is_refused_with_the_cause() {
        let pair = Authority::new("ca").server("broker.example");
        let truncated = format!("{}{}", pair.chain, &pair.chain[..100]);
        for (bytes, cause) in [
            (&pair.der().0[0][..], "is DER"),
            (pair.key.as_bytes(), "contains no certificate"),
            (truncated.as_bytes(), "is not valid PEM"),
        ] {
            let error = format!("{:#}", read_bytes(bytes).unwrap_err());
            assert!(error.contains(cause), "{error}");
        }
    }
}
