//! As much HTTP as OpenStack's APIs need: one message with a text body for each connection and direction.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::Api;

const TIMEOUT: Duration = Duration::from_mins(5);

/// A request or a response.
#[derive(Clone, Debug)]
pub struct Message {
    /// The first line, such as `GET /v2.1/servers HTTP/1.1`.
    pub line: String,
    /// The body.
    pub body: String,
    headers: Vec<(String, String)>,
}

impl Message {
    pub(super) fn new(line: String, body: String) -> Self {
        let headers = vec![("content-type".to_owned(), "application/json".to_owned())];
        Self {
            line,
            body,
            headers,
        }
    }

    pub(super) fn request(method: &str, path: &str, body: &Value) -> Self {
        let body = (!body.is_null()).then(|| body.to_string());
        let line = format!("{method} {path} HTTP/1.1");
        Self::new(line, body.unwrap_or_default())
    }

    /// Whether this request creates an object of a collection, such as `servers`.
    #[must_use]
    pub fn creates(&self, collection: &str) -> bool {
        self.line.starts_with("POST ") && self.line.contains(&format!("/{collection} "))
    }

    /// The value of a header, whose name must be in lower case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<String> {
        let found = self.headers.iter().find(|it| it.0 == name);
        found.map(|it| it.1.clone())
    }

    /// Replaces a header, whose name must be in lower case.
    pub fn set_header(&mut self, name: &str, value: &str) {
        self.headers.retain(|it| it.0 != name);
        self.headers.push((name.to_owned(), value.to_owned()));
    }

    /// The body of a successful response.
    pub(super) fn json(&self) -> Result<Value> {
        let status = self.line.split(' ').nth(1).unwrap_or_default();
        ensure!(status.starts_with('2'), "{}: {}", self.line, self.body);
        Ok(serde_json::from_str(&self.body).unwrap_or_default())
    }

    /// Sends a request from the calling thread's namespace. With HTTP/1.0, no response comes in chunks.
    pub(super) fn send_to(mut self, api: Api) -> Result<Self> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, api.port()))?;
        self.line = self.line.replace(" HTTP/1.1", " HTTP/1.0");
        self.set_header("host", &format!("127.0.0.1:{}", api.port()));
        self.set_header("accept-encoding", "identity");
        stream.write_all(&self.into_bytes())?;
        Self::read(&stream)
    }

    pub(super) fn read(stream: &TcpStream) -> Result<Self> {
        stream.set_read_timeout(Some(TIMEOUT))?;
        let mut reader = BufReader::new(stream);
        let mut lines = reader.by_ref().lines();
        let line = lines.next().context("the connection was closed")??;
        let mut message = Self::new(line, String::new());
        for line in lines {
            let line = line?;
            let Some((name, value)) = line.split_once(':') else {
                break;
            };
            message.set_header(&name.to_lowercase(), value.trim());
        }
        let length = match message.header("content-length") {
            Some(length) => length.parse()?,
            None if message.line.starts_with("HTTP/") => u64::MAX,
            None => 0,
        };
        reader.take(length).read_to_string(&mut message.body)?;
        Ok(message)
    }

    pub(super) fn into_bytes(mut self) -> Vec<u8> {
        self.set_header("content-length", &self.body.len().to_string());
        self.set_header("connection", "close");
        let headers = self.headers.iter();
        let headers = String::from_iter(headers.map(|it| format!("{}: {}\r\n", it.0, it.1)));
        format!("{}\r\n{headers}\r\n{}", self.line, self.body).into_bytes()
    }
}
