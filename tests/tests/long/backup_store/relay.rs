//! An HTTP relay in front of the S3 server, which fails on demand as real stores have.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use harness::servers::seaweedfs::{Bucket, PORT};
use provisioner::simulation::{FaultInjector, StoreFault};

pub(super) const BUCKET: Bucket<'static> = Bucket {
    address: IpAddr::V4(Ipv4Addr::LOCALHOST),
    namespace: None,
};
/// restic retries a 503 for 15 minutes, so an outage ends after this many requests.
const OUTAGE_REQUESTS: usize = 15;

#[derive(Clone, Default)]
pub(super) struct FaultyRelay(Arc<Mutex<RelayState>>);

#[derive(Default)]
struct RelayState {
    fault: Option<StoreFault>,
    /// The requests since the fault began.
    requests: usize,
    is_locked: bool,
    /// The path of the last data file that was uploaded.
    last_pack: String,
}

impl FaultInjector for FaultyRelay {
    fn set_fault(&self, fault: Option<StoreFault>) {
        let mut state = self.0.lock().unwrap();
        state.fault = fault;
        state.requests = 0;
    }

    fn damage(&self, _: u64) {
        let pack = self.0.lock().unwrap().last_pack.clone();
        BUCKET
            .request("DELETE", pack.strip_prefix("/backups").unwrap())
            .unwrap();
    }
}

impl FaultyRelay {
    /// Returns it with the bucket's URL. It ends with the test.
    pub(super) fn start() -> (Self, String) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/backups", listener.local_addr().unwrap());
        let relay = Self::default();
        let shared = relay.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let relay = shared.clone();
                // restic may be killed during a request.
                thread::spawn(move || relay.serve(&client).ok());
            }
        });
        (relay, url)
    }

    fn serve(&self, mut client: &TcpStream) -> io::Result<()> {
        let mut input = BufReader::new(client);
        let mut request = read_head(&mut input)?;
        let mut body = Vec::new();
        input
            .take(content_length(&request).unwrap_or(0))
            .read_to_end(&mut body)?;
        // The response then has no chunks.
        request[0] = request[0].replace("HTTP/1.1", "HTTP/1.0");
        let [method, path, _] = Vec::from_iter(request[0].split(' '))[..] else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let fault = self.note(method, path);
        // Without its key, restic gives up before it reaches any data.
        let is_selected =
            |seed, path: &str| !path.contains("/keys/") && StoreFault::selects(seed, path);
        let is_download = matches!(method, "GET" | "HEAD")
            && !path.contains('?')
            && path.matches('/').count() > 2;
        let (mut head, mut body) = match fault {
            Some(StoreFault::Unavailable) => refusal(503, "SlowDown"),
            Some(StoreFault::FullQuota) if method == "PUT" => refusal(403, "AccessDenied"),
            Some(StoreFault::NotFound(seed)) if is_download && is_selected(seed, path) => {
                refusal(404, "NoSuchKey")
            }
            _ => forward(&request, &body)?,
        };
        let is_listing = path.contains("list-type");
        match fault {
            Some(StoreFault::WrongBytes(seed))
                if is_download && head[0].contains(" 20") && is_selected(seed, path) =>
            {
                body.reverse()
            }
            Some(StoreFault::ShortListing(seed)) if is_listing => {
                body = omit(&body, |key| is_selected(seed, key))
            }
            Some(StoreFault::ShortListingWhileLocked) if is_listing => {
                body = omit(&body, |key| key.contains("snapshots"))
            }
            _ => {}
        }
        if method == "HEAD" {
            body.clear();
        } else {
            head.retain(|line| !line.starts_with("Content-Length"));
            head.push(format!("Content-Length: {}", body.len()));
        }
        client.write_all(&message(&head, &body))
    }

    /// Returns the fault that applies to a request.
    fn note(&self, method: &str, path: &str) -> Option<StoreFault> {
        let mut state = self.0.lock().unwrap();
        state.requests += 1;
        if path.contains("/locks/") && matches!(method, "PUT" | "DELETE") {
            state.is_locked = method == "PUT";
        } else if method == "PUT" && path.contains("/data/") {
            path.clone_into(&mut state.last_pack);
        }
        state.fault.filter(|fault| match fault {
            StoreFault::Unavailable => state.requests <= OUTAGE_REQUESTS,
            StoreFault::ShortListingWhileLocked => state.is_locked,
            _ => true,
        })
    }
}

fn forward(head: &[String], body: &[u8]) -> io::Result<(Vec<String>, Vec<u8>)> {
    let mut server = TcpStream::connect((BUCKET.address, PORT))?;
    server.write_all(&message(head, body))?;
    let mut input = BufReader::new(&server);
    let mut response = read_head(&mut input)?;
    // The server may keep its connection, but the relay does not.
    response.retain(|line| !line.starts_with("Connection"));
    let mut body = Vec::new();
    if !head[0].starts_with("HEAD") && !response[0].contains(" 204 ") {
        input
            .take(content_length(&response).unwrap_or(u64::MAX))
            .read_to_end(&mut body)?;
    }
    Ok((response, body))
}

fn read_head(input: &mut BufReader<&TcpStream>) -> io::Result<Vec<String>> {
    let head = Vec::from_iter(
        input
            .lines()
            .map_while(Result::ok)
            .take_while(|line| !line.is_empty()),
    );
    if head.is_empty() {
        Err(io::ErrorKind::UnexpectedEof.into())
    } else {
        Ok(head)
    }
}

fn content_length(head: &[String]) -> Option<u64> {
    let value = head
        .iter()
        .find_map(|line| line.strip_prefix("Content-Length: "));
    value.map(|value| value.parse().unwrap())
}

fn message(head: &[String], body: &[u8]) -> Vec<u8> {
    [head.join("\r\n").as_bytes(), b"\r\n\r\n", body].concat()
}

fn refusal(status: u16, code: &str) -> (Vec<String>, Vec<u8>) {
    let body = format!("<Error><Code>{code}</Code><Message>{code}</Message></Error>");
    (vec![format!("HTTP/1.0 {status} {code}")], body.into_bytes())
}

fn omit(listing: &[u8], is_omitted: impl Fn(&str) -> bool) -> Vec<u8> {
    let listing = String::from_utf8_lossy(listing);
    let keep = |part: &str| match part.split_once("</Contents>") {
        Some((object, rest))
            if is_omitted(&object.split("</Key>").next().unwrap().replace("%2F", "/")) =>
        {
            rest.to_owned()
        }
        Some(_) => format!("<Contents>{part}"),
        None => part.to_owned(),
    };
    String::from_iter(listing.split("<Contents>").map(keep)).into_bytes()
}
