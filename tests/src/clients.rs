//! Clients of an edge: raw ones that send exactly what they are told, and crowds that go on asking and count.

pub mod any;
pub mod blocking;
pub mod browser;
pub mod crowd;
pub mod http1;
pub mod http2;
pub mod http2_crowd;
pub mod http3;
pub mod load;
mod message;
pub mod session;
pub mod websocket;
