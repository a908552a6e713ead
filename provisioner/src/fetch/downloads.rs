//! Files from the internet, from mirrors, or from a folder that somebody has filled. What is whole stays in the folder, and what
//! was cut off goes on where it ended.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use agent::sha256;
use anyhow::{Context as _, Result, anyhow, bail};
use daemon::output;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _};
use indicatif::{HumanBytes, MultiProgress, ProgressBar, ProgressStyle};
use reqwest::header::{CONTENT_RANGE, RANGE};
use reqwest::{Client, Response, StatusCode, Url};

/// How long nothing may come before the line counts as cut.
pub(super) const SILENCE: Duration = Duration::from_secs(30);
pub(super) const CONNECT: Duration = Duration::from_secs(10);
/// How often something is asked for again without getting any further.
const ATTEMPTS: u32 = 4;
/// Longest text: a file with checksums.
const LONGEST_TEXT: usize = 1 << 20;
/// Largest file. Images of an ingress controller have some 100 MB.
const LARGEST: u64 = 4 << 30;

/// What folders begin with in which bundles are put together.
const ROOM: &str = ".bundle-";

const BAR: &str = "  {prefix:42} {bar:20.green/dim} {bytes:>10} of {total_bytes:10} {msg}";

/// Where releases come from, and where they are kept.
pub(crate) struct Downloads {
    folder: PathBuf,
    /// `None`: everything has to be in the folder.
    internet: Option<Internet>,
    bars: MultiProgress,
}

/// What is asked instead of whom: `registry.k8s.io` -> `https://mirror.example.org/k8s`.
pub(crate) type Mirrors = BTreeMap<String, Url>;

pub(super) struct Internet {
    client: Client,
    pub(super) mirrors: Mirrors,
}

/// Why a download ended too soon.
pub(super) enum Failure {
    /// A later attempt may do better.
    Passing(anyhow::Error),
    /// The server says that there is no such file.
    Absent(anyhow::Error),
    Final(anyhow::Error),
}

/// What a server sends.
type Bytes = BoxStream<'static, reqwest::Result<bytes::Bytes>>;

/// The rest of a file.
pub(super) struct Rest<S> {
    /// Where it begins: a server may give all of it again.
    pub(super) from: u64,
    /// How many bytes there are altogether, if the server says so.
    pub(super) size: Option<u64>,
    pub(super) bytes: S,
}

impl Downloads {
    /// Takes what is missing from the internet. Proxies and authorities are those of the environment: `HTTPS_PROXY`,
    /// `NO_PROXY`, `SSL_CERT_FILE`.
    ///
    /// # Errors
    /// If the folder cannot be made, or the system's authorities cannot be read.
    pub(crate) fn online(folder: PathBuf, mirrors: Mirrors) -> Result<Self> {
        fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;
        let client = Client::builder()
            .user_agent(concat!("gatehouse-provisioner/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(CONNECT)
            .read_timeout(SILENCE)
            .build()?;
        Ok(Self {
            folder,
            internet: Some(Internet { client, mirrors }),
            bars: MultiProgress::new(),
        })
    }

    /// Takes everything from the folder.
    #[must_use]
    pub(crate) fn offline(folder: PathBuf) -> Self {
        Self {
            folder,
            internet: None,
            bars: MultiProgress::new(),
        }
    }

    /// Room for a bundle's parts, beside the downloads if that can be: then they take none twice.
    #[expect(clippy::disallowed_methods, reason = "they are temporary directories")]
    pub(super) fn room(&self) -> io::Result<tempfile::TempDir> {
        // What somebody has left who was killed. Nobody packs for a day.
        let is_old = |entry: &fs::DirEntry| {
            let modified = entry.metadata().and_then(|it| it.modified());
            let age = modified.ok().and_then(|it| it.elapsed().ok());
            age.is_some_and(|it| it > Duration::from_hours(24))
                && entry.file_name().to_string_lossy().starts_with(ROOM)
        };
        let entries = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        for entry in entries.filter(is_old) {
            let _ = fs::remove_dir_all(entry.path());
        }
        let beside = tempfile::Builder::new()
            .prefix(ROOM)
            .tempdir_in(&self.folder);
        beside.or_else(|_| tempfile::tempdir())
    }

    pub(super) fn internet(&self) -> Option<&Internet> {
        self.internet.as_ref()
    }

    /// Where a file lies once it is here: `https://dl.k8s.io/a/b` in `dl.k8s.io/a/b`, as `wget --force-directories` has it.
    pub(super) fn place(&self, address: &str) -> PathBuf {
        let (_, path) = address.split_once("://").unwrap_or(("", address));
        self.folder.join(path)
    }

    /// A short text, asked for each time: there may be a newer one.
    pub(super) async fn text(&self, address: &str) -> Result<String> {
        let path = self.place(address);
        let Some(internet) = &self.internet else {
            return fs::read_to_string(&path).with_context(|| absent(&path, address));
        };
        let text = retry(async || internet.short(address).await).await?;
        // For who goes on without the internet.
        folder_of(&path)?;
        fs::write(&path, &text).with_context(|| path.display().to_string())?;
        Ok(text)
    }

    /// A short text that is not kept. `None` if the server does not have it, or there is no internet.
    pub(super) async fn text_if_exists(&self, address: &str) -> Result<Option<String>> {
        match &self.internet {
            Some(internet) => if_exists(async || internet.short(address).await).await,
            None => Ok(None),
        }
    }

    /// A file whose SHA-256 is known.
    pub(super) async fn file(&self, address: &str, sha256: &str) -> Result<PathBuf> {
        let path = self.place(address);
        if path.exists() && sum(&path)? == sha256 {
            return Ok(path);
        }
        let Some(internet) = &self.internet else {
            let error = if path.exists() {
                format!(
                    "{}: is corrupt: its SHA-256 is not {sha256}",
                    path.display()
                )
            } else {
                absent(&path, address)
            };
            bail!(error);
        };
        let name = address.rsplit('/').next().unwrap_or(address);
        let open = |from| internet.open(address, from);
        self.fetch(&path, name, sha256, open)
            .await
            .with_context(|| internet.url(address).to_string())?;
        Ok(path)
    }

    /// Brings a file to its place, from where an earlier attempt ended. `open` asks for what comes after so many bytes.
    pub(super) async fn fetch<S, E, F>(
        &self,
        path: &Path,
        name: &str,
        sha256: &str,
        open: impl Fn(u64) -> F,
    ) -> Result<()>
    where
        S: Stream<Item = Result<bytes::Bytes, E>> + Unpin,
        E: std::error::Error + Send + Sync + 'static,
        F: Future<Output = Result<Rest<S>, Failure>>,
    {
        folder_of(path)?;
        let part = path.with_file_name(format!("{}.part", file_name(path)));
        let mut old = size(&part) > 0;
        let mut failures = 0;
        let bar = self.bar(name);
        loop {
            let before = size(&part);
            let end = match open(before).await {
                Ok(rest) => append(&part, rest, &bar).await,
                Err(failure) => Err(failure),
            };
            match end {
                Ok(()) => {}
                Err(Failure::Passing(_)) if failures < ATTEMPTS => {
                    if size(&part) > before {
                        failures = 0;
                    }
                    bar.set_message("waits");
                    pause(&mut failures).await;
                    continue;
                }
                Err(Failure::Passing(error) | Failure::Absent(error) | Failure::Final(error)) => {
                    return Err(error);
                }
            }
            let found = sum(&part)?;
            if found == sha256 {
                fs::rename(&part, path).with_context(|| path.display().to_string())?;
                self.done(&bar, name, size(path));
                return Ok(());
            }
            fs::remove_file(&part)?;
            if !old {
                bail!("checksum mismatch: its SHA-256 is {found}, expected {sha256}");
            }
            // What was there may have been the beginning of another file.
            old = false;
        }
    }

    fn bar(&self, name: &str) -> ProgressBar {
        let style =
            ProgressStyle::with_template(BAR).unwrap_or_else(|_| ProgressStyle::default_bar());
        let bar = ProgressBar::new(0)
            .with_style(style)
            .with_prefix(name.to_owned());
        self.bars.add(bar)
    }

    fn done(&self, bar: &ProgressBar, name: &str, bytes: u64) {
        bar.finish_and_clear();
        let line = format!("  {name:42} {}", HumanBytes(bytes));
        if io::stderr().is_terminal() {
            let _ = self.bars.println(line);
        } else {
            output::complain(&format!("{line}\n"));
        }
    }
}

impl Internet {
    /// Where an address leads: to a mirror, if there is one for its host.
    fn url(&self, address: &str) -> String {
        let plain = address
            .split_once("://")
            .and_then(|(_, it)| it.split_once('/'));
        match plain.and_then(|(host, path)| Some((self.mirrors.get(host)?, path))) {
            Some((mirror, path)) => format!("{}/{path}", mirror.as_str().trim_end_matches('/')),
            None => address.to_owned(),
        }
    }

    async fn short(&self, address: &str) -> Result<String, Failure> {
        let response = self.get(address, 0).await?;
        let mut text = Vec::new();
        let mut bytes = response.bytes_stream();
        while let Some(part) = bytes.next().await {
            text.extend_from_slice(&part.map_err(|error| Failure::Passing(error.into()))?);
            if text.len() > LONGEST_TEXT {
                let error = anyhow!("{}: is longer than {LONGEST_TEXT} bytes", self.url(address));
                return Err(Failure::Final(error));
            }
        }
        String::from_utf8(text)
            .map_err(|_| Failure::Final(anyhow!("{}: is not a text file", self.url(address))))
    }

    /// What comes after so many bytes of a file.
    async fn open(&self, address: &str, from: u64) -> Result<Rest<Bytes>, Failure> {
        let response = self.get(address, from).await?;
        let url = response.url();
        match response.status() {
            // There is no more of it, or it is another file by now: its checksum tells.
            StatusCode::RANGE_NOT_SATISFIABLE if from > 0 => Ok(Rest {
                from,
                size: Some(from),
                bytes: stream::empty().boxed(),
            }),
            StatusCode::PARTIAL_CONTENT => {
                let range = response.headers().get(CONTENT_RANGE);
                let range = range.and_then(|it| it.to_str().ok()).unwrap_or_default();
                if !range.starts_with(&format!("bytes {from}-")) {
                    let error = anyhow!(
                        "{url}: returned the range {range:?} for a request from byte {from}"
                    );
                    return Err(Failure::Final(error));
                }
                Ok(Rest::of(response, from))
            }
            _ => Ok(Rest::of(response, 0)),
        }
    }

    async fn get(&self, address: &str, from: u64) -> Result<Response, Failure> {
        let mut request = self.client.get(self.url(address));
        if from > 0 {
            request = request.header(RANGE, format!("bytes={from}-"));
        }
        let response = request.send().await.map_err(Failure::of)?;
        let status = response.status();
        if status.is_success() || status == StatusCode::RANGE_NOT_SATISFIABLE {
            return Ok(response);
        }
        let error = anyhow!("{}: {status}", response.url());
        Err(
            if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
                Failure::Passing(error)
            } else if status == StatusCode::NOT_FOUND {
                Failure::Absent(error)
            } else {
                Failure::Final(error)
            },
        )
    }
}

impl Rest<Bytes> {
    fn of(response: Response, from: u64) -> Self {
        Self {
            from,
            size: response
                .content_length()
                .map(|rest| rest.saturating_add(from)),
            bytes: response.bytes_stream().boxed(),
        }
    }
}

impl Failure {
    /// Of a request or of what came of its answer.
    fn of(error: reqwest::Error) -> Self {
        if error.is_builder() || error.is_redirect() {
            Self::Final(error.into())
        } else {
            Self::Passing(error.into())
        }
    }
}

/// Writes what comes behind what is there.
async fn append<S, E>(part: &Path, mut rest: Rest<S>, bar: &ProgressBar) -> Result<(), Failure>
where
    S: Stream<Item = Result<bytes::Bytes, E>> + Unpin,
    E: std::error::Error + Send + Sync + 'static,
{
    let here = |error: io::Error| {
        Failure::Final(anyhow::Error::new(error).context(part.display().to_string()))
    };
    let mut file: File = OpenOptions::new()
        .create(true)
        .append(true)
        .open(part)
        .map_err(here)?;
    file.set_len(rest.from).map_err(here)?;
    bar.set_length(rest.size.unwrap_or_default());
    bar.set_position(rest.from);
    bar.set_message("");
    let mut length = rest.from;
    while let Some(bytes) = rest.bytes.next().await {
        let bytes = bytes.map_err(|error| Failure::Passing(error.into()))?;
        length = length.saturating_add(bytes.len() as u64);
        if length > LARGEST {
            return Err(Failure::Final(anyhow!(
                "is larger than {}",
                HumanBytes(LARGEST)
            )));
        }
        file.write_all(&bytes).map_err(here)?;
        bar.set_position(length);
    }
    Ok(())
}

/// Repeats a short request until it succeeds, fails for good, or has been tried often enough.
pub(super) async fn retry<T>(request: impl AsyncFn() -> Result<T, Failure>) -> Result<T> {
    let mut failures = 0;
    loop {
        match request().await {
            Ok(value) => return Ok(value),
            Err(Failure::Passing(_)) if failures < ATTEMPTS => pause(&mut failures).await,
            Err(Failure::Passing(error) | Failure::Absent(error) | Failure::Final(error)) => {
                return Err(error);
            }
        }
    }
}

/// As [`retry`], with `None` for 404. Any other refusal, such as a rate limit's 403, says nothing about the file.
pub(super) async fn if_exists<T>(
    request: impl AsyncFn() -> Result<T, Failure>,
) -> Result<Option<T>> {
    retry(async || match request().await {
        Err(Failure::Absent(_)) => Ok(None),
        other => other.map(Some),
    })
    .await
}

/// Longer each time.
async fn pause(failures: &mut u32) {
    tokio::time::sleep(Duration::from_millis(500) * 2_u32.pow(*failures)).await;
    *failures += 1;
}

fn absent(path: &Path, address: &str) -> String {
    format!(
        "{} is missing: download {address} to that path",
        path.display()
    )
}

fn folder_of(path: &Path) -> Result<()> {
    let folder = path.parent().unwrap_or(Path::new("."));
    fs::create_dir_all(folder).with_context(|| folder.display().to_string())
}

fn file_name(path: &Path) -> std::borrow::Cow<'_, str> {
    path.file_name().unwrap_or_default().to_string_lossy()
}

fn size(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |it| it.len())
}

pub(super) fn sum(path: &Path) -> Result<String> {
    File::open(path)
        .and_then(sha256::of_all)
        .with_context(|| path.display().to_string())
}
