//! The values of an access log line. JSON is written directly, because it is part of the cost of every request.

use std::io::Write as _;
use std::net::SocketAddr;
use std::time::SystemTime;

use daemon::timestamp::{rfc3339, since_epoch};

/// The value of a field, in both formats.
pub(super) trait Value {
    /// Appends `key` and the value as JSON, or nothing if there is no value.
    fn write(self, key: &str, out: &mut Vec<u8>);

    fn traced(self) -> impl tracing::Value;
}

macro_rules! plain {
    ($($type:ty),*) => {$(
        impl Value for $type {
            fn write(self, key: &str, out: &mut Vec<u8>) {
                out.extend_from_slice(key.as_bytes());
                serde_json::to_writer(out, &self).expect("writing to memory succeeds");
            }

            fn traced(self) -> impl tracing::Value {
                self
            }
        }
    )*};
}

plain!(&str, bool, u8, u16, u64);

impl<T: Value> Value for Option<T> {
    fn write(self, key: &str, out: &mut Vec<u8>) {
        if let Some(value) = self {
            value.write(key, out);
        }
    }

    fn traced(self) -> impl tracing::Value {
        self.map(T::traced)
    }
}

impl Value for SocketAddr {
    fn write(self, key: &str, out: &mut Vec<u8>) {
        out.extend_from_slice(key.as_bytes());
        match self {
            Self::V4(address) => {
                for (before, octet) in ["\"", ".", ".", "."].into_iter().zip(address.ip().octets())
                {
                    octet.write(before, out);
                }
                address.port().write(":", out);
                out.push(b'"');
            }
            Self::V6(address) => write!(out, "\"{address}\"").expect("writing to memory succeeds"),
        }
    }

    fn traced(self) -> impl tracing::Value {
        tracing::field::display(self)
    }
}

/// [`rfc3339`] that computes the date only when the second changes.
#[derive(Default)]
pub(super) struct Timestamps {
    second: Option<u64>,
    text: String,
}

impl Timestamps {
    pub(super) fn format(&mut self, time: SystemTime) -> &str {
        let elapsed = since_epoch(time);
        if self.second.replace(elapsed.as_secs()) == Some(elapsed.as_secs()) {
            self.text.truncate(self.text.len() - "123456Z".len());
            // The extra digit keeps the leading zeros.
            self.text
                .push_str(&itoa::Buffer::new().format(1_000_000 + elapsed.subsec_micros())[1..]);
            self.text.push('Z');
        } else {
            self.text = rfc3339(time);
        }
        &self.text
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    proptest::proptest! {
        #[test]
        fn the_shortcuts_write_the_standard_text(address: SocketAddr, times: Vec<u32>) {
            let (mut out, mut timestamps) = (Vec::new(), Timestamps::default());
            address.write("", &mut out);
            assert_eq!(out, format!("\"{address}\"").into_bytes());
            for time in times {
                let time = UNIX_EPOCH + Duration::from_nanos(time.into());
                assert_eq!(timestamps.format(time), rfc3339(time));
            }
        }
    }
}
