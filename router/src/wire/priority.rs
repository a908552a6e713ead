//! The `Priority` header of a request (RFC 9218).

/// How a client wants its response to be ordered among the others of its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Priority {
    /// From 0, the most urgent, to 7.
    pub(crate) urgency: u8,
    /// Whether the client can use a part of the response, so that it may share the line with others.
    pub(crate) is_incremental: bool,
}

impl Priority {
    /// For a request without the header. Such responses take turns, so that a download does not hold up a gRPC call.
    pub(crate) const UNSTATED: Self = Self {
        urgency: 3,
        is_incremental: true,
    };

    /// For a large response, whatever its request says. Such responses take turns, behind all others.
    pub(crate) const DOWNLOAD: Self = Self {
        urgency: 7,
        is_incremental: true,
    };

    /// Reads the header's lines, which form one dictionary. Unknown members and invalid values are ignored (section 4).
    pub(crate) fn parse<'a>(lines: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut stated: Option<Self> = None;
        for member in lines
            .into_iter()
            .flat_map(|line| line.split(|byte| *byte == b','))
        {
            let priority = stated.get_or_insert(Self {
                is_incremental: false,
                ..Self::UNSTATED
            });
            let without_parameters = member
                .split(|byte| *byte == b';')
                .next()
                .unwrap_or_default();
            match without_parameters.trim_ascii() {
                [b'u', b'=', digit @ b'0'..=b'7'] => priority.urgency = digit - b'0',
                b"i" | b"i=?1" => priority.is_incremental = true,
                b"i=?0" => priority.is_incremental = false,
                _ => {}
            }
        }
        stated.unwrap_or(Self::UNSTATED)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_last_valid_value_counts() {
        for (lines, urgency, is_incremental) in [
            (&[][..], 3, true),
            (&["u=0"], 0, false),
            (&["u=5, i"], 5, true),
            (&["i=?1;x=1,\tu=7;y"], 7, true),
            (&["u=1, i", "u=2, i=?0"], 2, false),
            (&["u=8, U=1, i=1, other=0"], 3, false),
            (&["u=10, u=-1, u="], 3, false),
        ] {
            let parsed = Priority::parse(lines.iter().map(|line: &&str| line.as_bytes()));
            assert_eq!(
                parsed,
                Priority {
                    urgency,
                    is_incremental
                },
                "{lines:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn any_header_gives_a_valid_urgency(line in "[ui=?;, 0-9a]{0,16}") {
            prop_assert!(Priority::parse([line.as_bytes()]).urgency <= 7);
        }
    }
}
