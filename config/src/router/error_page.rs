//! `error_pages`: the operator's bodies for the router's own error responses.

use std::collections::HashSet;
use std::path::PathBuf;

use serde_json::json;

use crate::error::InvalidValue;
use crate::reader::kinds::{FilePath, integer, list, mapping};
use crate::reader::{Fields, Mapping};

/// One page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorPage {
    /// The status codes that it is sent with.
    pub statuses: Vec<u16>,
    /// Its content.
    pub file: PathBuf,
    /// From the file's extension.
    pub content_type: &'static str,
}

impl ErrorPage {
    /// Declares the field `error_pages`.
    pub(super) fn list(f: &mut Fields<'_>) -> Option<Vec<Self>> {
        let pages = f.defaulted(
            "error_pages",
            "Bodies for the errors that the router itself returns over HTTPS.",
            list(mapping::<Self>()),
            json!([]),
        )?;
        let mut seen = HashSet::new();
        for status in pages.iter().flat_map(|it| &it.statuses) {
            if !seen.insert(*status) {
                f.refuse(
                    "error_pages",
                    InvalidValue::new(format!("status {status} is listed twice")),
                );
            }
        }
        Some(pages)
    }
}

impl ErrorPage {
    /// The header that tells a page from an endpoint's response (RFC 9209).
    pub const HEADER: (&str, &str) = ("proxy-status", "gatehouse; error=proxy_internal_response");
}

impl Mapping for ErrorPage {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let statuses = f.required(
            "statuses",
            "The status codes that get this page.",
            list(integer(400..=599)).of_length(1..=usize::MAX),
        );
        let file = f.required(
            "file",
            "File with the page, in UTF-8: *.html, *.json or *.txt.",
            FilePath,
        )?;
        let content_type = match file.extension().and_then(|it| it.to_str()) {
            Some("html") => "text/html; charset=utf-8",
            Some("json") => "application/json",
            Some("txt") => "text/plain; charset=utf-8",
            _ => {
                let reason = InvalidValue::new("has no known content type");
                f.refuse("file", reason.help("end its name in .html, .json or .txt"));
                return None;
            }
        };
        Some(Self {
            statuses: statuses?.into_iter().flat_map(u16::try_from).collect(),
            file,
            content_type,
        })
    }
}
