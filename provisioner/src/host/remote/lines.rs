//! Reads what a host sends, in bounded memory.

use std::io::{BufRead, Read};
use std::sync::Mutex;
use std::sync::mpsc::SyncSender;

use agent::protocol::limits::MAX_ANSWER_BYTES;

use super::{held, ssh};

/// What login scripts may print before the agent runs.
const MAX_GREETING_BYTES: usize = 256 << 10;
/// What is kept of standard error, from its end.
const MAX_STDERR_BYTES: usize = 16 << 10;

/// Passes on the greeting up to the agent's first heartbeat, then every line that is no heartbeat, until either side ends.
///
/// # Errors
/// What the host did wrong, if it sent too much.
pub(super) fn read(mut input: impl BufRead, sender: &SyncSender<Vec<u8>>) -> Result<(), String> {
    let (mut left, mut is_started) = (MAX_GREETING_BYTES, false);
    loop {
        let too_long = |()| format!("printed over {} KiB at login", MAX_GREETING_BYTES >> 10);
        let Some(line) = next(&mut input, left).map_err(too_long)? else {
            return Ok(());
        };
        left -= line.len() + 1;
        let is_heartbeat = is_started && line.is_empty();
        is_started |= line == ssh::STARTS.as_bytes();
        if (is_heartbeat || !line.is_empty()) && sender.send(line).is_err() {
            return Ok(());
        }
        if is_heartbeat {
            break;
        }
    }
    let too_long = |()| format!("sent a response of over {} MiB", MAX_ANSWER_BYTES >> 20);
    while let Some(line) = next(&mut input, MAX_ANSWER_BYTES).map_err(too_long)? {
        if !line.is_empty() && sender.send(line).is_err() {
            break;
        }
    }
    Ok(())
}

/// The next line without its newline, or `None` at the end. Fails if the line has more than `limit` bytes.
fn next(input: &mut impl BufRead, limit: usize) -> Result<Option<Vec<u8>>, ()> {
    let mut line = Vec::new();
    let read = input.take(limit as u64).read_until(b'\n', &mut line);
    match line.pop() {
        Some(b'\n') => Ok(Some(line)),
        _ if read.is_ok_and(|it| it == limit) => Err(()),
        _ => Ok(None),
    }
}

/// Keeps the end of standard error.
pub(super) fn keep_tail(mut stderr: impl Read, tail: &Mutex<Vec<u8>>) {
    let mut chunk = [0; 4096];
    while let Ok(read @ 1..) = stderr.read(&mut chunk) {
        let mut kept = held(tail);
        kept.extend_from_slice(&chunk[..read]);
        let surplus = kept.len().saturating_sub(MAX_STDERR_BYTES);
        kept.drain(..surplus);
    }
}
