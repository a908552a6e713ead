//! One UDP socket and its connections.

use std::cell::RefCell;
use std::io::{self, IoSliceMut};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use hashbrown::HashMap;
use quinn_proto::{
    ConnectionError, ConnectionHandle, DatagramEvent, EndpointConfig, Incoming, ServerConfig,
    Transmit,
};
use quinn_udp::{RecvMeta, UdpSocketState};
use tokio::io::Interest;
use tokio::net::UdpSocket;

use super::connection::Connection;
use super::reset::{ResetKey, ResetSecrets, set_local_address};
use super::steering::Ids;

/// Reads in one system call.
const BATCH: usize = 16;
/// The kernel joins one sender's datagrams up to this size (GRO).
const READ_BYTES: usize = 64 << 10;
const QUIC_V1: u32 = 1;
/// After a crash all clients need a reset at once. A reset is smaller than the packet that causes it, so it amplifies nothing.
const MIN_RESET_INTERVAL: Duration = Duration::ZERO;

pub(crate) struct Endpoint {
    socket: UdpSocket,
    options: UdpSocketState,
    pub(super) quic: RefCell<quinn_proto::Endpoint>,
    pub(super) connections:
        RefCell<HashMap<ConnectionHandle, Rc<Connection>, foldhash::fast::RandomState>>,
    /// Where all connections build their packets.
    pub(super) packets: RefCell<Vec<u8>>,
}

/// Room for received datagrams.
pub(crate) struct Datagrams(Vec<u8>);

impl Default for Datagrams {
    fn default() -> Self {
        Self(vec![0; BATCH * READ_BYTES])
    }
}

impl Endpoint {
    /// `number` is the socket's place in its group; see [`super::steering`].
    pub(crate) fn new(
        socket: std::net::UdpSocket,
        number: u16,
        reset_secrets: Arc<dyn ResetSecrets>,
        server: ServerConfig,
    ) -> io::Result<Self> {
        let options = UdpSocketState::new((&socket).into())?;
        let mut config = EndpointConfig::new(Arc::new(ResetKey {
            secrets: Arc::clone(&reset_secrets),
            port: socket.local_addr()?.port(),
        }));
        config
            .cid_generator(move || {
                Box::new(Ids {
                    socket_number: number,
                    reset_secrets: Arc::clone(&reset_secrets),
                })
            })
            .min_reset_interval(MIN_RESET_INTERVAL)
            .supported_versions(vec![QUIC_V1]);
        let quic = quinn_proto::Endpoint::new(
            config.into(),
            Some(server.into()),
            !options.may_fragment(),
            None,
        );
        Ok(Self {
            socket: UdpSocket::from_std(socket)?,
            options,
            quic: quic.into(),
            connections: RefCell::default(),
            packets: RefCell::default(),
        })
    }

    /// Waits for datagrams, and passes them to their connections. Each attempt to connect in `attempts` must be accepted, retried
    /// or refused. Returns whether more may be waiting.
    pub(crate) async fn receive(
        &self,
        datagrams: &mut Datagrams,
        attempts: &mut Vec<Incoming>,
    ) -> io::Result<bool> {
        self.socket.readable().await?;
        let (mut count, mut sources) = (0, [RecvMeta::default(); BATCH]);
        let mut buffers = datagrams.0.chunks_mut(READ_BYTES);
        let mut buffers = [(); BATCH].map(|()| IoSliceMut::new(buffers.next().unwrap_or_default()));
        let read = self.socket.try_io(Interest::READABLE, || {
            count = self
                .options
                .recv((&self.socket).into(), &mut buffers, &mut sources)?;
            // A short batch has emptied the socket, so another system call is not needed to learn that.
            match count {
                BATCH => Ok(()),
                _ => Err(io::ErrorKind::WouldBlock.into()),
            }
        });
        let now = Instant::now();
        for (source, buffer) in sources.iter().zip(&buffers).take(count) {
            for datagram in buffer[..source.len].chunks(source.stride.max(1)) {
                attempts.extend(self.dispatch(now, source, datagram.into()));
            }
        }
        match read {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            read => read.map(|()| true),
        }
    }

    fn dispatch(&self, now: Instant, source: &RecvMeta, datagram: BytesMut) -> Option<Incoming> {
        let ecn = source
            .ecn
            .and_then(|it| quinn_proto::EcnCodepoint::from_bits(it as u8));
        let mut packet = Vec::new();
        set_local_address(source.dst_ip);
        let event = self.quic.borrow_mut().handle(
            now,
            source.addr,
            source.dst_ip,
            ecn,
            datagram,
            &mut packet,
        );
        match event? {
            DatagramEvent::NewConnection(attempt) => return Some(attempt),
            DatagramEvent::ConnectionEvent(handle, event) => self
                .connections
                .borrow()
                .get(&handle)?
                .change(|state| state.quic.handle_event(event)),
            DatagramEvent::Response(transmit) => self.respond(&transmit, &packet),
        }
        None
    }

    /// Makes the client prove its address. This keeps no state.
    pub(crate) fn retry(&self, attempt: Incoming) {
        let mut packet = Vec::new();
        let retried = self.quic.borrow_mut().retry(attempt, &mut packet);
        match retried {
            Ok(transmit) => self.respond(&transmit, &packet),
            Err(error) => self.refuse(error.into_incoming()),
        }
    }

    pub(crate) fn refuse(&self, attempt: Incoming) {
        let mut packet = Vec::new();
        let transmit = self.quic.borrow_mut().refuse(attempt, &mut packet);
        self.respond(&transmit, &packet);
    }

    pub(super) fn accept(
        &self,
        attempt: Incoming,
        config: ServerConfig,
    ) -> Result<(ConnectionHandle, Rc<Connection>), ConnectionError> {
        let mut packet = Vec::new();
        set_local_address(attempt.local_ip());
        let accepted = self.quic.borrow_mut().accept(
            attempt,
            Instant::now(),
            &mut packet,
            Some(config.into()),
        );
        let (handle, quic) = accepted.map_err(|error| {
            if let Some(transmit) = &error.response {
                self.respond(transmit, &packet);
            }
            error.cause
        })?;
        let connection = Rc::new(Connection::new(quic));
        self.connections
            .borrow_mut()
            .insert(handle, Rc::clone(&connection));
        Ok((handle, connection))
    }

    /// The packet is dropped if the socket is full. The client repeats what caused it.
    fn respond(&self, transmit: &Transmit, packet: &[u8]) {
        let _ = self.try_send(transmit, packet);
    }

    /// Fails only if the socket is full. QUIC treats other errors as loss.
    pub(super) fn try_send(&self, transmit: &Transmit, packets: &[u8]) -> io::Result<()> {
        let datagrams = quinn_udp::Transmit {
            destination: transmit.destination,
            ecn: transmit
                .ecn
                .and_then(|it| quinn_udp::EcnCodepoint::from_bits(it as u8)),
            contents: &packets[..transmit.size],
            segment_size: transmit.segment_size,
            src_ip: transmit.src_ip,
        };
        match self.options.try_send((&self.socket).into(), &datagrams) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(()),
        }
    }

    /// Waits for room in the socket.
    pub(super) async fn send(self: Rc<Self>, transmit: Transmit, packets: Vec<u8>) {
        let _ = self
            .socket
            .async_io(Interest::WRITABLE, || self.try_send(&transmit, &packets))
            .await;
    }

    /// Datagrams that one system call sends (GSO). Together they must stay below 64 KiB.
    pub(super) fn max_datagrams(&self) -> usize {
        self.options.max_gso_segments().min(44)
    }
}
