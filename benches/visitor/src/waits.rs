//! The times that a visitor waits, each from a request on a new connection.

use std::time::{Duration, Instant};

use anyhow::Result;

use crate::browser::Browser;
use crate::resource::Resource;

pub(crate) const IMAGES: usize = 30;
/// How much of the images has arrived when the script is requested. The server's buffers are full by then.
pub(crate) const IMAGE_BYTES_BEFORE_SCRIPT: usize = 500_000;
/// The start of a page, whose `head` element names the other resources.
const FIRST_BYTES: usize = 4_000;

/// The time for a script that is requested while images fill the line.
pub(crate) fn urgent_script(browser: &mut Browser) -> Result<Duration> {
    for _ in 0..IMAGES {
        browser.request(Resource::Image)?;
    }
    browser.receive_until(|it| it.total_bytes() >= IMAGE_BYTES_BEFORE_SCRIPT)?;
    time_to_receive(browser, Resource::Script, Resource::Script.bytes())
}

pub(crate) fn download(browser: &mut Browser) -> Result<Duration> {
    time_to_receive(browser, Resource::Download, Resource::Download.bytes())
}

/// The time until the start of a page is decrypted.
pub(crate) fn first_bytes(browser: &mut Browser) -> Result<Duration> {
    time_to_receive(browser, Resource::Page, FIRST_BYTES)
}

fn time_to_receive(browser: &mut Browser, resource: Resource, bytes: usize) -> Result<Duration> {
    let start = Instant::now();
    let id = browser.request(resource)?;
    browser.receive_until(|it| it.received_bytes(id) >= bytes)?;
    Ok(start.elapsed())
}
