//! `max_body_size`. A gRPC call is a stream of messages that may never end, so there it applies to each message. Pure.

/// A message begins with a flag byte and a big-endian length.
const PREFIX: u8 = 5;

/// Checks a body piece by piece.
pub(super) enum BodyLimit {
    /// Bytes that may still come.
    Total(u64),
    PerMessage {
        limit: u64,
        /// How much of the current prefix has arrived.
        prefix: u8,
        /// The length so far and, after the prefix, what is left of the message.
        length: u32,
    },
}

impl BodyLimit {
    pub(super) fn new(limit: u64, is_grpc: bool) -> Self {
        if is_grpc {
            Self::PerMessage {
                limit,
                prefix: 0,
                length: 0,
            }
        } else {
            Self::Total(limit)
        }
    }

    /// Whether the body is still within the limit with its next bytes.
    pub(super) fn allows(&mut self, mut data: &[u8]) -> bool {
        match self {
            Self::Total(left) => {
                let fits = data.len() as u64 <= *left;
                *left = left.saturating_sub(data.len() as u64);
                fits
            }
            Self::PerMessage {
                limit,
                prefix,
                length,
            } => loop {
                while *prefix < PREFIX
                    && let Some(byte) = data.split_off_first()
                {
                    // The flag is shifted out.
                    *length = *length << 8 | u32::from(*byte);
                    *prefix += 1;
                }
                if *prefix < PREFIX {
                    return true;
                }
                if u64::from(*length) > *limit {
                    return false;
                }
                let Some(rest) = data.get(*length as usize..) else {
                    *length -= data.len() as u32;
                    return true;
                };
                (data, *prefix) = (rest, 0);
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_result_does_not_depend_on_the_pieces(
            lengths in prop::collection::vec(0..300_u32, 0..8),
            limit in 0..600_u64,
            piece in 1..400_usize,
        ) {
            let mut body = Vec::new();
            for length in &lengths {
                body.push(1);
                body.extend(length.to_be_bytes());
                body.resize(body.len() + *length as usize, 0xff);
            }
            let passes = |is_grpc| {
                let mut check = BodyLimit::new(limit, is_grpc);
                body.chunks(piece).all(|it| check.allows(it))
            };
            prop_assert_eq!(passes(true), lengths.iter().all(|it| u64::from(*it) <= limit));
            prop_assert_eq!(passes(false), body.len() as u64 <= limit);
        }
    }
}
