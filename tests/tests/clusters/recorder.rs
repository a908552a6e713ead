//! Records calls to real hosts for the provisioner's executor tests, which replay them with faults.

use std::collections::BTreeMap;
use std::io::Read;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::{env, fs};

use config::cluster::Host;
use provisioner::call::Call;
use provisioner::host::remote::Trouble;
use provisioner::operations::{CancelToken, Client, Connection, Transport};
use provisioner::protocol::{Answer, Failure, Request, Source, Told};
use serde_json::json;

/// A transport or a connection whose calls are recorded.
#[derive(Clone)]
pub(crate) struct Recorder<T = Client> {
    inner: T,
    tapes: Arc<Mutex<Tapes>>,
}

#[derive(Default)]
struct Tapes {
    current: Option<&'static str>,
    lines: BTreeMap<&'static str, Vec<String>>,
}

impl Recorder {
    pub(crate) fn new(inner: Client) -> Self {
        Self {
            inner,
            tapes: Arc::default(),
        }
    }

    /// Further calls belong to this recording, or to none.
    pub(crate) fn select(&self, name: Option<&'static str>) {
        self.tapes.lock().unwrap().current = name;
    }

    /// Returns how many recordings there are. With `UPDATE_RECORDINGS` it saves them, with these addresses as 192.0.2.1 and up.
    pub(crate) fn finish(&self, addresses: &[IpAddr]) -> usize {
        let directory =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../provisioner/tests/recordings");
        let tapes = self.tapes.lock().unwrap();
        for (name, lines) in tapes
            .lines
            .iter()
            .filter(|_| env::var_os("UPDATE_RECORDINGS").is_some())
        {
            let mut text = lines.concat();
            for (number, address) in (1..).zip(addresses) {
                text = text.replace(&format!("//{address}:"), &format!("//192.0.2.{number}:"));
            }
            fs::write(directory.join(format!("{name}.jsonl")), text).unwrap();
        }
        tapes.lines.len()
    }
}

impl Transport for Recorder {
    fn connect(&self, host: &Host, cancel: &CancelToken) -> Result<Box<dyn Connection>, Trouble> {
        let inner = (host.name.clone(), self.inner.connect(host, cancel)?);
        Ok(Box::new(Recorder {
            inner,
            tapes: Arc::clone(&self.tapes),
        }))
    }
}

type Named = (String, Box<dyn Connection>);

impl Recorder<Named> {
    fn record(&self, mut request: Request, response: &Answer) {
        match &mut request {
            Request::Wait { .. } => return,
            // These may hold keys.
            Request::Write(files) => files
                .iter_mut()
                .for_each(|it| it.source = Source::Text(String::new())),
            Request::Run(command) => command.input.clear(),
            _ => {}
        }
        let mut tapes = self.tapes.lock().unwrap();
        let Some(name) = tapes.current else { return };
        let mut response = response.clone();
        if let Answer::Ended(end) = &mut response
            && let Ok(value) = serde_json::from_str::<serde_json::Value>(&end.stdout)
        {
            // Nothing reads the response to a patch.
            let is_patch = matches!(request, Request::Call(Call::Patch(..), _));
            end.stdout = if is_patch {
                String::new()
            } else {
                value.to_string()
            };
        }
        let lines = tapes.lines.entry(name).or_default();
        lines.push(format!("{}\n", json!([self.inner.0, request, response])));
        lines.dedup();
    }
}

impl Connection for Recorder<Named> {
    fn call(&self, request: &Request, progress: &mut dyn FnMut(&Told)) -> Result<Answer, Failure> {
        self.inner
            .1
            .call(request, progress)
            .inspect(|it| self.record(request.clone(), it))
    }

    fn put(
        &self,
        sha256: &str,
        blake3: Option<String>,
        program: bool,
        bytes: u64,
        content: &mut dyn Read,
    ) -> Result<(), Failure> {
        self.inner.1.put(sha256, blake3, program, bytes, content)?;
        self.record(
            Request::Put {
                sha256: sha256.to_owned(),
                blake3: None,
                bytes,
                program,
            },
            &Answer::Nothing,
        );
        Ok(())
    }

    fn is_lost(&self) -> bool {
        self.inner.1.is_lost()
    }
}
