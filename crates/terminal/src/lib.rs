//! What every command line does the same way. Unlike `daemon`, it builds on any operating system.

#![forbid(unsafe_code)]

pub mod cli;
pub mod colour;
pub mod output;
pub mod table;
