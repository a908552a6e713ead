//! What a new user reads and runs first: the manual, the quick start and `./x`.

#![allow(clippy::unwrap_used, reason = "a test may be blunt")]

mod compatibility;
mod deletions;
mod manual;
mod quick_start;
mod references;
mod scenarios;
mod wording;
