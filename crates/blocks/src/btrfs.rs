//! Reads the streams of `btrfs send`, in which 0.3.0 has stored backups. Pure.
//!
//! Such a stream creates or changes a subvolume whose only file is the image. The format is version 1 of `fs/btrfs/send.h`. The
//! commands' CRCs are not checked, because a backup has a digest of the whole stream.

use std::io::Read;

use anyhow::{Context as _, Result, bail, ensure};

use crate::diff::Change;

const MAGIC: &[u8; 17] = b"btrfs-stream\0\x01\0\0\0";
const MAX_COMMAND_BYTES: usize = 64 << 10;
const IMAGE: &[u8] = b"volume.img";

const WRITE: u16 = 15;
const CLONE: u16 = 16;
const END: u16 = 21;
/// Stands for a write in a stream without data.
const UPDATE_EXTENT: u16 = 22;

const PATH: u16 = 15;
const FILE_OFFSET: u16 = 18;
const DATA: u16 = 19;
const CLONE_PATH: u16 = 22;
const CLONE_OFFSET: u16 = 23;

/// Passes an untrusted stream's changes of the image to `consume`.
///
/// # Errors
/// If the stream is invalid or incomplete; the input's, or that of `consume`.
pub fn apply(
    mut input: impl Read,
    mut consume: impl FnMut(Change<'_>) -> Result<()>,
) -> Result<()> {
    let mut magic = [0; MAGIC.len()];
    input.read_exact(&mut magic)?;
    ensure!(
        magic == *MAGIC,
        "the stream is not version 1 of `btrfs send`"
    );
    let mut command = Vec::new();
    loop {
        let mut header = [0; 10];
        input.read_exact(&mut header)?;
        let [a, b, c, d, e, f, ..] = header;
        let length = u32::from_le_bytes([a, b, c, d]) as usize;
        ensure!(
            length <= MAX_COMMAND_BYTES,
            "the stream has a command of more than {MAX_COMMAND_BYTES} bytes"
        );
        command.resize(length, 0);
        input.read_exact(&mut command)?;
        let get = |kind| attribute(&command, kind).context("the stream has an incomplete command");
        match u16::from_le_bytes([e, f]) {
            END => return Ok(()),
            WRITE if get(PATH)? == IMAGE => {
                let (offset, data) = (
                    u64::from_le_bytes(get(FILE_OFFSET)?.try_into()?),
                    get(DATA)?,
                );
                // An increment carries holes as zeros.
                consume(match !data.is_empty() && data.iter().all(|it| *it == 0) {
                    true => Change::Zero {
                        offset,
                        length: data.len() as u64,
                    },
                    false => Change::Write { offset, data },
                })?;
            }
            // Nothing makes reflinks of an image, so a clone takes a range from the parent, where it is already.
            CLONE if get(PATH)? == IMAGE => ensure!(
                get(CLONE_PATH)? == IMAGE && get(CLONE_OFFSET)? == get(FILE_OFFSET)?,
                "the stream clones data from another place: extract it with `btrfs receive`"
            ),
            UPDATE_EXTENT.. => bail!("the stream has a command that version 1 with data lacks"),
            // These set names, owners and times, and the size, which the backup's record has too.
            _ => {}
        }
    }
}

fn attribute(mut command: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let (&[a, b, c, d], rest) = command.split_first_chunk()?;
        let (value, rest) = rest.split_at_checked(u16::from_le_bytes([c, d]).into())?;
        if u16::from_le_bytes([a, b]) == wanted {
            return Some(value);
        }
        command = rest;
    }
}
