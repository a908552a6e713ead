//! What is measured, on which line, and with which contenders.

use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use harness::hosts::line::Shape;
use serde::Serialize;

use crate::browser::{Browser, Protocol};
use crate::chromium::{self, Chromiums};
use crate::resource::Resource;
use crate::site::{Contender, Server, Site};
use crate::{curl, share, waits};

/// One table of the page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Case {
    Urgent,
    ApiCall,
    SmallUpload,
    LargeUpload,
    SmallCurlUpload,
    LargeCurlUpload,
    LossyDownload,
    Download,
    FirstBytes,
    ShareShortQueue,
    ShareLongQueue,
}

impl Case {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Urgent => "An urgent script behind images",
            Self::ApiCall => "An API call beside a download",
            Self::SmallUpload => "A small upload",
            Self::LargeUpload => "A large upload",
            Self::SmallCurlUpload => "A small upload by curl",
            Self::LargeCurlUpload => "A large upload by curl",
            Self::LossyDownload => "A download with packet loss",
            Self::Download => "A download without packet loss",
            Self::FirstBytes => "The first 4 kB of a page",
            Self::ShareShortQueue => "The share beside CUBIC, with a short queue",
            Self::ShareLongQueue => "The share beside CUBIC, with a long queue",
        }
    }

    /// What the figure is, in Markdown.
    pub(crate) fn description(self) -> String {
        let kilobytes = |resource: Resource| resource.bytes() / 1000;
        match self {
            Self::Urgent => format!(
                "The visitor requests {} images of {} kB. When {} kB have arrived, it requests a script of {} kB with the highest priority.\n\
                 The figure is the time until the script is complete.",
                waits::IMAGES,
                kilobytes(Resource::Image),
                waits::IMAGE_BYTES_BEFORE_SCRIPT / 1000,
                kilobytes(Resource::Script),
            ),
            Self::ApiCall => format!(
                "In Chromium, the visitor clicks a download link. After {:?}, the page fetches {} kB. The figure is the time for that.",
                chromium::HEAD_START,
                kilobytes(Resource::Image),
            ),
            Self::SmallUpload | Self::LargeUpload => format!(
                "The figure is the time until a page in Chromium has the response to an upload of {} kB.",
                kilobytes(self.uploaded())
            ),
            Self::SmallCurlUpload | Self::LargeCurlUpload => format!(
                "The same for {} kB as the first request of a connection. Over HTTP/3, curl keeps only 64 KiB in flight, whatever the server allows.",
                kilobytes(self.uploaded())
            ),
            Self::LossyDownload | Self::Download => format!(
                "The figure is the time for a response of {} MB.",
                kilobytes(Resource::Download) / 1000
            ),
            Self::FirstBytes => format!(
                "The figure is the time until the visitor has decrypted the first 4 kB of a page of {} kB.",
                kilobytes(Resource::Page)
            ),
            Self::ShareShortQueue | Self::ShareLongQueue => format!(
                "A bulk download from NGINX, with CUBIC, has run for {:?} when a second one starts from the server in the table. The figure is\n\
                 the second one's share of the bytes that both deliver in {:?}, after a warm-up of {:?}. An equal share is 50%.",
                share::HEAD_START,
                share::WINDOW,
                share::WARM_UP,
            ),
        }
    }

    /// Whether the figure is a share in percent, and not a time in milliseconds.
    pub(crate) fn is_share(self) -> bool {
        matches!(self, Self::ShareShortQueue | Self::ShareLongQueue)
    }

    /// A round of these takes a quarter of a minute or more.
    pub(crate) fn max_rounds(self) -> u32 {
        match self {
            Self::LossyDownload | Self::ShareShortQueue | Self::ShareLongQueue => 5,
            _ => u32::MAX,
        }
    }

    fn uploaded(self) -> Resource {
        match self {
            Self::SmallUpload | Self::SmallCurlUpload => Resource::Photo,
            _ => Resource::Download,
        }
    }

    pub(crate) fn contenders(self) -> &'static [Contender] {
        const ALL: &[Contender] = &[
            Server::Router.over(Protocol::Http2),
            Server::Router.over(Protocol::Http3),
            Server::Nginx.over(Protocol::Http2),
            Server::Caddy.over(Protocol::Http2),
        ];
        const UPLOADS: &[Contender] = &[
            ALL[0],
            ALL[1],
            Server::Haproxy.over(Protocol::Http2),
            Server::Haproxy.over(Protocol::Http3),
        ];
        match self {
            Self::SmallUpload
            | Self::LargeUpload
            | Self::SmallCurlUpload
            | Self::LargeCurlUpload => UPLOADS,
            Self::FirstBytes => ALL,
            _ => &ALL[..3],
        }
    }

    /// The line. The round selects the frames that it loses.
    pub(crate) fn shape(self, round: u32) -> Shape {
        let line = |megabits: u64, milliseconds| {
            let round_trip = Duration::from_millis(milliseconds);
            Shape::new(1000 * megabits, round_trip).with_queue(round_trip)
        };
        match self {
            Self::Urgent => line(5, 60),
            Self::ApiCall => line(8, 40).with_queue(Duration::from_millis(100)),
            Self::SmallUpload
            | Self::LargeUpload
            | Self::SmallCurlUpload
            | Self::LargeCurlUpload => line(40, 60),
            Self::LossyDownload => line(20, 60).lossy(0.01, round.into()),
            Self::Download | Self::ShareShortQueue => line(20, 60),
            Self::FirstBytes => line(5, 100),
            Self::ShareLongQueue => line(20, 60).with_queue(Duration::from_millis(240)),
        }
    }

    /// Takes one figure, on a line of its own.
    pub(crate) fn measure(
        self,
        site: &Site,
        chromiums: &mut Chromiums,
        contender: Contender,
        round: u32,
    ) -> Result<f64> {
        let _line = site.connect_visitor(self.shape(round))?;
        let wait = match self {
            Self::Urgent => waits::urgent_script,
            Self::LossyDownload | Self::Download => waits::download,
            Self::FirstBytes => waits::first_bytes,
            Self::ApiCall => return chromiums.call_beside_download(site, contender),
            Self::SmallUpload | Self::LargeUpload => {
                return chromiums.upload(site, contender, self.uploaded());
            }
            Self::SmallCurlUpload | Self::LargeCurlUpload => {
                return curl::upload(site, contender, self.uploaded());
            }
            Self::ShareShortQueue | Self::ShareLongQueue => {
                return share::percent_beside_cubic(site, contender);
            }
        };
        let mut browser = Browser::open(site, contender)?;
        Ok(wait(&mut browser)?.as_secs_f64() * 1e3)
    }
}
