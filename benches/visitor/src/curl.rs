//! The time of an upload, by a current curl.

use anyhow::{Result, bail};
use harness::edge::HOST;

use crate::browser::Protocol;
use crate::resource::Resource;
use crate::site::{Contender, Site};

/// Milliseconds from the end of the handshake to the response. The application responds only when it has stored the whole file.
pub(crate) fn upload(site: &Site, contender: Contender, resource: Resource) -> Result<f64> {
    let (option, version) = match contender.protocol {
        Protocol::Http2 => ("--http2", "2"),
        Protocol::Http3 => ("--http3-only", "3"),
    };
    let curl = site.peers().tool("usr/bin/curl");
    let output = curl
        .args([
            option,
            "--silent",
            "--show-error",
            "--insecure",
            "--header",
            "Expect:",
        ])
        .args([
            "--write-out",
            "%{http_code} %{http_version} %{time_pretransfer} %{time_total}",
        ])
        .args([
            "--connect-to",
            &format!("::{}", site.address(contender.server)),
        ])
        .args([&format!("https://{HOST}/upload"), "--upload-file"])
        .args([site.file(resource)])
        .namespace(Some(site.visitor()))
        .succeed()?;
    match output.split(' ').collect::<Vec<_>>()[..] {
        ["201" | "204", used, start, end] if used == version => {
            Ok((end.trim().parse::<f64>()? - start.parse::<f64>()?) * 1e3)
        }
        _ => bail!("the upload failed: {output}"),
    }
}
