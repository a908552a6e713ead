//! Who makes the frames: a program, or a socket where the kernel runs no program on live frames.

use std::io::IoSlice;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, ensure};
use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrStorage, sendmmsg};

use crate::cell::Cell;
use crate::contender::Contender;
use crate::frames::{Template, sources, template};
use crate::kernel::{self, Kind, Program};
use crate::program;

/// An EtherType for local experiments (IEEE 802): nobody takes such frames.
const NOBODYS: [u8; 2] = [0x88, 0xb5];

/// The generator's state between bursts: one burst is too short to use every source.
static RANDOM: AtomicU32 = AtomicU32::new(1);

/// Sends the frames of one cell into one wire.
#[derive(Debug)]
pub(crate) enum Sender {
    /// As from a card: an skb is made only of frames that pass XDP.
    Program(Program, Template),
    Socket {
        socket: OwnedFd,
        template: Template,
        sources: u16,
    },
}

impl Sender {
    /// Into device `wire` of this thread's namespace.
    pub(crate) fn new(cell: &Cell, to: Contender, wire: u32, live: bool) -> Result<Self> {
        let mut template = template(cell);
        let sources = sources(cell);
        if live {
            let code = program::sender(wire, &template, 1, sources);
            return Ok(Self::Program(Program::load(Kind::Xdp, &code)?, template));
        }
        if to == Contender::Bare {
            template.frame[12..14].copy_from_slice(&NOBODYS);
        }
        Ok(Self::Socket {
            socket: kernel::packet_socket(wire, NOBODYS)?,
            template,
            sources,
        })
    }

    /// Sends `count` frames, `batch` at a time.
    pub(crate) fn send(&self, count: u32, batch: u32) -> Result<()> {
        let (socket, template, sources) = match self {
            Self::Program(program, template) => return program.send(&template.frame, count, batch),
            Self::Socket {
                socket,
                template,
                sources,
            } => (socket, template, sources),
        };
        let batch = batch as usize;
        let mut frames = vec![template.frame.clone(); batch];
        let mut headers = MultiHeaders::preallocate(batch, None);
        let nowhere = vec![None::<SockaddrStorage>; batch];
        // Marsaglia's xorshift.
        let mut next = RANDOM.load(Ordering::Relaxed);
        for _ in 0..count as usize / batch {
            for frame in &mut frames {
                next ^= next << 13;
                next ^= next >> 17;
                next ^= next << 5;
                let source = next % u32::from(*sources) + 1;
                template.write_source(frame, u16::try_from(source).context("a source")?);
            }
            let slices: Vec<_> = frames.iter().map(|frame| [IoSlice::new(frame)]).collect();
            let (to, none) = (socket.as_raw_fd(), MsgFlags::empty());
            let sent = sendmmsg(to, &mut headers, &slices, &nowhere, [], none)?.count();
            ensure!(sent == batch, "only {sent} of {batch} frames were sent");
        }
        RANDOM.store(next, Ordering::Relaxed);
        Ok(())
    }
}
