//! A proxy in front of all APIs that fails as a script says. It rewrites the catalog, so that a client stays with it.

use std::io::Write as _;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::{Api, Message, OpenStack};
use crate::hosts::namespace::Namespace;
use crate::wait;

/// What happens to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Nothing.
    None,
    /// The proxy responds with this status, and asks for a pause of a second if it is 429.
    Refuse(u16),
    /// The service gets a token that it does not accept.
    ExpireToken,
    /// The connection is closed, and the service gets nothing.
    LoseRequest,
    /// The connection is closed once the service has responded.
    LoseResponse,
    /// The service does its work, and the client gets status 504.
    TimeOut,
    /// The client gets the response without its last bytes.
    CutResponse,
    /// The connection is closed, and the service gets the request this much later.
    Late(Duration),
}

type Script = dyn Fn(&mut Message) -> Fault + Send + Sync;

/// The running proxy.
pub struct Proxy {
    shared: Arc<Shared>,
    namespace: Namespace,
}

struct Shared {
    address: SocketAddr,
    script: Box<Script>,
    requests: Mutex<Vec<String>>,
    in_flight: AtomicUsize,
    is_stopped: AtomicBool,
}

impl Proxy {
    /// Listens on an address of the cloud's namespace. The script may edit a request or hold it up, each on a thread of its own.
    ///
    /// # Errors
    /// If the namespace lacks the address.
    pub fn start(
        cloud: &OpenStack,
        address: IpAddr,
        script: impl Fn(&mut Message) -> Fault + Send + Sync + 'static,
    ) -> Result<Self> {
        let namespace = cloud.admin.namespace.clone();
        let listener = namespace.run(|| TcpListener::bind((address, 0)))?;
        let shared = Arc::new(Shared {
            address: listener.local_addr()?,
            script: Box::new(script),
            requests: Mutex::default(),
            in_flight: AtomicUsize::new(0),
            is_stopped: AtomicBool::new(false),
        });
        let served = Arc::clone(&shared);
        // A thread inherits its namespace.
        namespace.run(|| drop(thread::spawn(move || served.accept(&listener))));
        Ok(Self { shared, namespace })
    }

    /// Keystone's URL, for `clouds.yaml`.
    #[must_use]
    pub fn auth_url(&self) -> String {
        format!("http://{}/{}/v3", self.shared.address, Api::Keystone.port())
    }

    /// The first line and the body of each request so far.
    #[must_use]
    pub fn requests(&self) -> Vec<String> {
        self.shared.requests.lock().expect("no panic").clone()
    }

    /// Waits until the services have responded to every request, the late ones too.
    ///
    /// # Errors
    /// On timeout.
    pub fn drain(&self) -> Result<()> {
        wait::until("the proxy to drain", Duration::from_mins(5), || {
            (self.shared.in_flight.load(Ordering::SeqCst) == 0).then_some(())
        })
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::SeqCst);
        let address = self.shared.address;
        // Wakes the thread that accepts.
        let _ = self.namespace.run(|| TcpStream::connect(address));
    }
}

impl Shared {
    fn accept(self: Arc<Self>, listener: &TcpListener) {
        for stream in listener.incoming().flatten() {
            if self.is_stopped.load(Ordering::SeqCst) {
                return;
            }
            self.in_flight.fetch_add(1, Ordering::SeqCst);
            let shared = Arc::clone(&self);
            thread::spawn(move || {
                // The client may have been killed.
                let _ = shared.serve(stream);
                shared.in_flight.fetch_sub(1, Ordering::SeqCst);
            });
        }
    }

    fn serve(&self, mut client: TcpStream) -> Result<()> {
        let mut request = Message::read(&client)?;
        let prefix = |api: Api| format!(" /{}", api.port());
        let mut apis = Api::ALL.into_iter();
        let api = apis.find(|it| request.line.contains(&prefix(*it)));
        let api = api.context("the path names no service")?;
        request.line = request.line.replacen(&prefix(api), " ", 1);
        let record = format!("{} {}", request.line, request.body);
        self.requests.lock().expect("no panic").push(record);

        let fault = (self.script)(&mut request);
        match fault {
            Fault::Refuse(status) => return Ok(client.write_all(&refusal(status))?),
            Fault::LoseRequest => return Ok(()),
            Fault::ExpireToken => request.set_header("x-auth-token", "expired"),
            Fault::Late(delay) => {
                let _ = client.shutdown(Shutdown::Both);
                thread::sleep(delay);
            }
            _ => {}
        }
        let mut response = request.send_to(api)?;
        let own = format!("http://{}/", self.address);
        response.body = response.body.replace("http://127.0.0.1:", &own);
        Ok(client.write_all(&fault.spoil(response))?)
    }
}

impl Fault {
    /// What the client gets of the service's response.
    pub(super) fn spoil(self, response: Message) -> Vec<u8> {
        let mut bytes = response.into_bytes();
        match self {
            Self::LoseResponse => bytes.clear(),
            Self::TimeOut => bytes = refusal(504),
            Self::CutResponse => bytes.truncate(bytes.len() - 4),
            _ => {}
        }
        bytes
    }
}

pub(super) fn refusal(status: u16) -> Vec<u8> {
    let line = format!("HTTP/1.1 {status} Refused");
    let mut response = Message::new(line, "<h1>Refused</h1>".to_owned());
    response.set_header("content-type", "text/html");
    if status == 429 {
        response.set_header("retry-after", "1");
    }
    response.into_bytes()
}
