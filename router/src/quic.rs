//! QUIC on one worker's thread. quinn-proto has the protocol; these modules give it sockets, timers and wakers without locks.

mod congestion;
mod connection;
mod driver;
mod endpoint;
mod rank;
mod reset;
pub(crate) mod steering;
mod stream;

pub(crate) use congestion::LossTolerantFactory;
pub(crate) use connection::Connection;
pub(crate) use driver::Driver;
pub(crate) use endpoint::{Datagrams, Endpoint};
pub(crate) use reset::ResetSecrets;
pub(crate) use stream::{Ended, Stream};
