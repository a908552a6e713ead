//! A daemon's control socket: one request and one response per connection, for root and the daemon's own user.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{SocketAddr, UnixListener as StdListener, UnixStream as StdStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};

/// The daemon's end. Dropping it removes the socket's file.
pub struct Listener {
    socket: UnixListener,
    file: Option<PathBuf>,
}

impl Listener {
    /// Listens at `path`, with mode 0600. An existing socket is replaced, so the caller must hold the directory's lock.
    ///
    /// # Errors
    /// The socket cannot be created.
    pub fn bind(path: &Path) -> io::Result<Self> {
        match fs::remove_file(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut listener = with_address(path, Self::bind_address)?;
        listener.file = Some(path.to_owned());
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
        Ok(listener)
    }

    /// Listens at an address that needs no clean-up, such as an abstract one.
    ///
    /// # Errors
    /// The address is in use.
    pub fn bind_address(address: &SocketAddr) -> io::Result<Self> {
        let socket = StdListener::bind_addr(address)?;
        socket.set_nonblocking(true)?;
        let socket = UnixListener::from_std(socket)?;
        Ok(Self { socket, file: None })
    }

    /// Waits for a connection from an authorized user, and closes all others.
    pub async fn accept(&self) -> UnixStream {
        // An abstract socket has no permissions, and a file has the umask's for a moment.
        let users = [0, nix::unistd::geteuid().as_raw()];
        loop {
            match self.socket.accept().await {
                Ok((stream, _)) if stream.peer_cred().is_ok_and(|it| users.contains(&it.uid())) => {
                    return stream;
                }
                Ok(_) => {}
                Err(error) => {
                    // Probably out of file descriptors: retrying at once would spin.
                    tracing::warn!(%error, "control socket: cannot accept a connection");
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some(file) = &self.file {
            // If it stays, the next daemon replaces it.
            let _ = fs::remove_file(file);
        }
    }
}

/// Reads a request, which ends with a newline, at the client's shutdown, or after `max_bytes`.
///
/// # Errors
/// The connection fails.
pub async fn read_request(stream: &mut UnixStream, max_bytes: u64) -> io::Result<Vec<u8>> {
    let (mut reader, mut request) = (BufReader::new(stream.take(max_bytes)), Vec::new());
    reader.read_until(b'\n', &mut request).await?;
    Ok(request)
}

/// Connects to the socket at `path`. `None`: no daemon listens there.
///
/// # Errors
/// Any other failure, such as a denied permission.
pub fn connect(path: &Path) -> io::Result<Option<StdStream>> {
    match with_address(path, StdStream::connect_addr) {
        Err(it)
            if matches!(
                it.kind(),
                ErrorKind::NotFound | ErrorKind::ConnectionRefused
            ) =>
        {
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// Sends a request, and returns up to `max_bytes` of the response.
///
/// # Errors
/// The daemon is silent for `timeout`, or closes the connection without a response.
pub fn exchange(
    mut stream: StdStream,
    request: &[u8],
    timeout: Duration,
    max_bytes: u64,
) -> io::Result<Vec<u8>> {
    stream.set_write_timeout(Some(timeout))?;
    stream.set_read_timeout(Some(timeout))?;
    let mut response = Vec::new();
    let sent = stream
        .write_all(request)
        .and_then(|()| stream.shutdown(Shutdown::Write));
    match sent.and_then(|()| stream.take(max_bytes).read_to_end(&mut response)) {
        Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Err(ErrorKind::TimedOut.into()),
        result => result.map(|_| response),
    }
}

/// Calls `action` with an address for `path`, even if that exceeds the 107 bytes of a socket address.
fn with_address<T>(path: &Path, action: fn(&SocketAddr) -> io::Result<T>) -> io::Result<T> {
    match (
        SocketAddr::from_pathname(path),
        path.parent(),
        path.file_name(),
    ) {
        (Err(_), Some(parent), Some(name)) => {
            let directory = File::open(parent)?;
            let short = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
            action(&SocketAddr::from_pathname(short.join(name))?)
        }
        (address, ..) => action(&address?),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn a_socket_at_a_long_path_is_private_replaces_a_stale_one_and_is_removed() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("x".repeat(200)).join("socket");
        fs::create_dir(path.parent().unwrap()).unwrap();
        fs::write(&path, "").unwrap();
        assert!(connect(&path).unwrap().is_none());
        let listener = Listener::bind(&path).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert!(connect(&path).unwrap().is_some());
        drop(listener);
        assert!(!path.exists() && connect(&path).unwrap().is_none());
    }

    #[tokio::test]
    async fn an_exchange_is_bounded_in_size_and_time() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("socket");
        let listener = Listener::bind(&path).unwrap();
        let call = |request: &'static str, timeout| {
            let stream = connect(&path).unwrap().unwrap();
            std::thread::spawn(move || {
                exchange(stream, request.as_bytes(), timeout, 3).map_err(|it| it.kind())
            })
        };
        for (sent, read, echoed) in [
            ("a\nb", "a\n", Ok("a\n")),
            ("ab", "ab", Ok("ab")),
            ("abcdef", "abcd", Ok("abc")),
            ("", "", Err(ErrorKind::UnexpectedEof)),
        ] {
            let client = call(sent, Duration::from_secs(60));
            let mut stream = listener.accept().await;
            let request = read_request(&mut stream, 4).await.unwrap();
            assert_eq!(request, read.as_bytes());
            stream.write_all(&request).await.unwrap();
            stream.shutdown().await.unwrap();
            assert_eq!(client.join().unwrap(), echoed.map(Vec::from));
        }
        let ignored = call("a", Duration::from_millis(10));
        assert_eq!(ignored.join().unwrap(), Err(ErrorKind::TimedOut));
    }
}
