//! What every long-running program of the house does the same way.
//!
//! Programs use this crate and it knows none of them: what differs between them is handed in.

#![forbid(unsafe_code)]

pub mod control;
pub mod drain;
pub mod error;
pub mod files;
pub mod logging;
pub mod notify;
pub mod page;
pub mod parallel;
pub mod probe;
pub mod process;
pub mod prometheus;
pub mod script;
pub mod status_page;
pub mod stored;
pub mod timestamp;
pub mod token_bucket;
pub mod watch;

pub use terminal::{cli, colour, output, table};
