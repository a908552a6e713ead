//! Handshakes with real clients over pipes in memory, grouped by subject.

mod beside_wildcards;
mod certificates;
mod clients;
mod conflicts;
mod handshake;
mod layouts;
mod pairs;
mod reload;
mod resumption;
mod tickets;
mod upstream;
