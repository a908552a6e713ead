//! An S3 server, `SeaweedFS`, on the operator's machine.

use std::fs;
use std::process::Command;

use anyhow::Result;
use serde_json::{Value, json};

use super::Site;
use crate::cluster::{parts, wait};
use crate::process::Process;
use crate::tool::Tool;

impl Site {
    /// Starts the server with one bucket. Returns it, and the value for `volume_backups.s3`.
    ///
    /// # Errors
    /// If it does not start.
    pub fn start_bucket(&self) -> Result<(Process, Value)> {
        let identity = json!({"name": "operator", "credentials": [{"accessKey": "operator", "secretKey": "s3-secret"}], "actions": ["Admin"]});
        self.write("s3.json", &json!({"identities": [identity]}).to_string())?;
        self.write(
            "s3.credentials",
            "[default]\naws_access_key_id = operator\naws_secret_access_key = s3-secret\n",
        )?;
        fs::create_dir(self.home.join("s3"))?;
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
            .current_dir(&self.home);
        command.args("server -dir=s3 -s3 -s3.config=s3.json -volume.max=50 -master.volumeSizeLimitMB=256 -volume.preStopSeconds=0".split(' '));
        command.arg(format!("-ip={}", self.fleet.client.v4));
        let server = Process::start(
            "s3",
            command,
            Some(&self.fleet.client.namespace),
            &self.home,
        )?;
        wait::until_ok("the bucket", || self.s3("PUT"))?;
        let settings = json!({"url": self.bucket_url(), "credentials": "s3.credentials"});
        Ok((server, settings))
    }

    /// The size of the data in the bucket's restic repositories.
    ///
    /// # Errors
    /// If the server does not respond.
    pub fn bytes_in_bucket(&self) -> Result<u64> {
        let listing = self.s3("GET")?;
        let packs = listing
            .split("<Contents>")
            .filter(|it| it.contains("/data/"));
        let sizes = packs.filter_map(|it| it.split_once("<Size>")?.1.split_once('<'));
        sizes.map(|it| Ok(it.0.parse::<u64>()?)).sum()
    }

    fn bucket_url(&self) -> String {
        format!("http://{}:8333/backups", self.fleet.client.v4)
    }

    fn s3(&self, method: &str) -> Result<String> {
        let flags = "--fail-with-body --silent --aws-sigv4 aws:amz:us-east-1:s3 --user operator:s3-secret --request";
        Tool::new("curl")
            .args(flags.split(' '))
            .args([method, &self.bucket_url()])
            .namespace(Some(&self.fleet.client.namespace))
            .succeed()
    }
}
