//! The application's files, and the priorities with which a browser requests them.

/// A file of the application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    Page,
    Script,
    Image,
    Photo,
    Download,
    /// More than any line here delivers during a measurement.
    Bulk,
}

/// One priority in both of HTTP's schemes. Chromium sends both; NGINX reads only the weight, and the router only the header.
pub(crate) struct Priority {
    /// The `Priority` header (RFC 9218).
    pub(crate) header: &'static str,
    /// The stream's weight less one, as in a frame (RFC 7540, section 6.2).
    pub(crate) weight: u8,
}

impl Resource {
    pub(crate) const ALL: [Self; 6] = [
        Self::Page,
        Self::Script,
        Self::Image,
        Self::Photo,
        Self::Download,
        Self::Bulk,
    ];

    pub(crate) fn file_name(self) -> &'static str {
        match self {
            Self::Page => "page",
            Self::Script => "script",
            Self::Image => "image",
            Self::Photo => "photo",
            Self::Download => "download",
            Self::Bulk => "bulk",
        }
    }

    pub(crate) fn bytes(self) -> usize {
        match self {
            Self::Page => 60_000,
            Self::Script => 50_000,
            Self::Image => 100_000,
            Self::Photo => 300_000,
            Self::Download => 3_000_000,
            Self::Bulk => 60_000_000,
        }
    }

    pub(crate) fn priority(self) -> Priority {
        let (header, weight) = match self {
            Self::Page => ("u=0, i", 255),
            Self::Script => ("u=0", 255),
            Self::Image | Self::Photo | Self::Download | Self::Bulk => ("u=4, i", 20),
        };
        Priority { header, weight }
    }
}
