//! An S3 server, `SeaweedFS`, with one bucket.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use serde_json::json;

use crate::cluster::{parts, wait};
use crate::hosts::namespace::Namespace;
use crate::process::Process;
use crate::tool::Tool;

/// The port of the S3 API.
pub const PORT: u16 = 8333;

/// Where the bucket `backups` is.
#[derive(Clone, Copy)]
pub struct Bucket<'a> {
    /// The server's address.
    pub address: IpAddr,
    /// The network namespace of the server and its clients, unless it is the test's own.
    pub namespace: Option<&'a Namespace>,
}

impl Bucket<'_> {
    /// Starts the server with its data in `home`, and writes `s3.credentials` there.
    ///
    /// # Errors
    /// If it does not start.
    pub fn start(self, home: &Path) -> Result<Process> {
        let identity = json!({"name": "operator", "credentials": [{"accessKey": "operator", "secretKey": "s3-secret"}], "actions": ["Admin"]});
        fs::write(
            home.join("s3.json"),
            json!({"identities": [identity]}).to_string(),
        )?;
        fs::write(
            home.join("s3.credentials"),
            "[default]\naws_access_key_id = operator\naws_secret_access_key = s3-secret\n",
        )?;
        fs::create_dir(home.join("s3"))?;
        let mut command = Command::new("unshare");
        // It leaves sockets in /tmp.
        command.args([
            "--mount",
            "sh",
            "-c",
            r#"mount --bind . /mnt && cd /mnt && mount -t tmpfs tmpfs /tmp && exec "$@""#,
            "sh",
        ]);
        command
            .arg(parts::downloaded("seaweedfs-4.18/weed")?)
            .current_dir(home);
        command.args("server -dir=s3 -s3 -s3.config=s3.json -volume.max=50 -master.volumeSizeLimitMB=256 -volume.preStopSeconds=0".split(' '));
        command.arg(format!("-ip={}", self.address));
        let server = Process::start("s3", command, self.namespace, home)?;
        wait::until_ok("the bucket", || self.request("PUT", ""))?;
        Ok(server)
    }

    /// The bucket's URL.
    #[must_use]
    pub fn url(self) -> String {
        format!("http://{}:{PORT}/backups", self.address)
    }

    /// Sends a signed request without a body, for the bucket or for a path in it.
    ///
    /// # Errors
    /// If it fails.
    pub fn request(self, method: &str, path: &str) -> Result<String> {
        let flags = "--fail-with-body --silent --aws-sigv4 aws:amz:us-east-1:s3 --user operator:s3-secret --request";
        Tool::new("curl")
            .args(flags.split(' '))
            .args([method, &(self.url() + path)])
            .namespace(self.namespace)
            .succeed()
    }
}
