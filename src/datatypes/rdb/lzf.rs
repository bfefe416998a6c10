//! Decompresses LZF, in which Redis stores strings of more than 20 bytes.

/// The longest back reference takes 3 bytes and yields 264.
pub const RATIO_MAX: u64 = 88;

/// `None` unless the result has exactly this length.
pub fn decompress(mut input: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut output = Vec::with_capacity(length);
    let next = |input: &mut &[u8]| input.split_off_first().map(|byte| usize::from(*byte));
    while let Some(control) = next(&mut input) {
        if output.len() >= length {
            return None;
        }
        let mut count = match control >> 5 {
            0 => {
                output.extend_from_slice(input.split_off(..control + 1)?);
                continue;
            }
            7 => 9 + next(&mut input)?,
            short => 2 + short,
        };
        let distance = 1 + ((control & 0x1f) << 8 | next(&mut input)?);
        let start = output.len().checked_sub(distance)?;
        // A reference may overlap its own output, so each copy doubles what is available.
        while count > 0 {
            let available = count.min(output.len() - start);
            output.extend_from_within(start..start + available);
            count -= available;
        }
    }
    (output.len() == length).then_some(output)
}
