//! A new installation, with default settings, loses the one disk that has its keys. Each module is a scenario of its own. Needs root.

mod cluster;
mod platform;
