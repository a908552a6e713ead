//! The share of a line that a download takes beside one with CUBIC.

use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::browser::{Browser, Protocol};
use crate::resource::Resource;
use crate::site::{Contender, Server, Site};

/// How long the download with CUBIC has the line to itself.
pub(crate) const HEAD_START: Duration = Duration::from_secs(2);
/// How long both downloads run before their bytes count.
pub(crate) const WARM_UP: Duration = Duration::from_secs(3);
/// How long their bytes count. BBR measures the round-trip time again every 10 s, so this covers one such cycle.
pub(crate) const WINDOW: Duration = Duration::from_secs(10);

/// The contender's part of the bytes that both downloads deliver, in percent.
pub(crate) fn percent_beside_cubic(site: &Site, contender: Contender) -> Result<f64> {
    let cubic = Browser::open(site, Server::Nginx.over(Protocol::Http2))?;
    let start = Instant::now() + HEAD_START + WARM_UP;
    let window = start..start + WINDOW;
    thread::scope(|scope| {
        let cubic_bytes = scope.spawn(|| bytes_within(cubic, &window));
        thread::sleep(HEAD_START);
        let own_bytes = bytes_within(Browser::open(site, contender)?, &window)?;
        let cubic_bytes = cubic_bytes.join().expect("a download does not panic")?;
        Ok(100.0 * own_bytes / (own_bytes + cubic_bytes))
    })
}

/// Downloads until the window ends, and counts what arrives within it.
fn bytes_within(mut browser: Browser, window: &Range<Instant>) -> Result<f64> {
    browser.request(Resource::Bulk)?;
    let mut bytes_at = |time: Instant| {
        let mut bytes = browser.total_bytes();
        browser.receive_until(|it| {
            let is_over = Instant::now() >= time;
            if !is_over {
                bytes = it.total_bytes();
            }
            is_over
        })?;
        anyhow::Ok(bytes)
    };
    let before = bytes_at(window.start)?;
    let after = bytes_at(window.end)?;
    Ok(u32::try_from(after - before)?.into())
}
