//! Decodes the Huffman code of HPACK (RFC 7541, appendix B).
//!
//! The code is canonical, so the lengths define it: the codes of one length are consecutive numbers in
//! the order of their symbols.

/// The length in bits of the code of each byte.
const LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28,
    28, 28, 28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5,
    5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6,
    6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22,
    23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22,
    21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20,
    22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19,
    21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22,
    22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
];
const SHORTEST: usize = 5;
const LONGEST: usize = 30;

struct Code {
    /// By length: the first code, how many there are, and where their symbols begin.
    runs: [(u32, u32, u32); LONGEST + 1],
    /// In the order of their codes.
    symbols: [u8; 256],
}

static CODE: Code = {
    let mut code = Code {
        runs: [(0, 0, 0); LONGEST + 1],
        symbols: [0; 256],
    };
    let (mut length, mut first, mut placed) = (SHORTEST, 0, 0);
    while length <= LONGEST {
        let (start, mut symbol) = (placed, 0);
        while symbol < 256 {
            if LENGTHS[symbol] as usize == length {
                code.symbols[placed as usize] = symbol as u8;
                placed += 1;
            }
            symbol += 1;
        }
        code.runs[length] = (first, placed - start, start);
        first = (first + placed - start) << 1;
        length += 1;
    }
    code
};

/// Passes each decoded byte to `emit`. False if the input is not a valid encoding.
pub(crate) fn decode(input: &[u8], mut emit: impl FnMut(u8)) -> bool {
    let mut input = input.iter();
    // The next `count` bits, from the highest down.
    let (mut bits, mut count) = (0u64, 0);
    loop {
        while count <= 56
            && let Some(byte) = input.next()
        {
            bits |= u64::from(*byte) << (56 - count);
            count += 8;
        }
        let next = (SHORTEST..=LONGEST.min(count)).find_map(|length| {
            let (first, codes, start) = CODE.runs[length];
            let offset = ((bits >> (64 - length)) as u32).wrapping_sub(first);
            (offset < codes).then(|| (CODE.symbols[(start + offset) as usize], length))
        });
        let Some((symbol, length)) = next else {
            // Padding is fewer than eight ones.
            return count < 8 && bits.leading_ones() as usize == count;
        };
        emit(symbol);
        bits <<= length;
        count -= length;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(input: &[u8]) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        decode(input, |byte| bytes.push(byte)).then_some(bytes)
    }

    #[test]
    fn the_example_of_the_rfc_decodes_and_bad_padding_does_not() {
        let example = b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        assert_eq!(decoded(example).unwrap(), b"www.example.com");
        for bad in [&b"\x00"[..], b"\x07\xff", b"\xff\xff\xff\xff"] {
            assert_eq!(decoded(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn the_lengths_make_a_complete_code() {
        let space: u64 = LENGTHS
            .iter()
            .map(|bits| 1 << (LONGEST - usize::from(*bits)))
            .sum();
        // One code of the longest kind is the end of string.
        assert_eq!(space + 1, 1 << LONGEST);
    }
}
