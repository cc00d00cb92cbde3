//! Numbers as bytes whose order is the numeric order.
//!
//! The first byte is the class: 1 for negative, 2 for zero and 3 for positive. A nonzero number continues with one byte
//! for the power of ten of its first digit (-130 is 0), one byte for each pair of digits (the pair plus one), and a
//! terminating 0. All bytes after the class are inverted in a negative number. An encoding has at most 22 bytes, and is
//! never a prefix of another.

use meridian_base::codec::{DecodeError, Reader};

use super::{DIGITS_MAX, MAGNITUDE_MIN, Number, power_of_ten};

const NEGATIVE: u8 = 1;
const ZERO: u8 = 2;
const POSITIVE: u8 = 3;
const INVALID_NUMBER: DecodeError = DecodeError::Unknown("number");

impl Number {
    /// Appends the order-preserving bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        if self.is_zero() {
            out.push(ZERO);
            return;
        }
        out.push(if self.negative { NEGATIVE } else { POSITIVE });
        let flip = if self.negative { 0xff } else { 0 };
        let biased = i64::from(self.magnitude()) - MAGNITUDE_MIN;
        out.push(u8::try_from(biased).expect("a number has one of 256 magnitudes") ^ flip);
        // The pairs are produced from the last to the first. An odd number of digits is padded with a zero.
        let first = out.len();
        let mut rest = self.coefficient * power_of_ten(self.significant_digits() % 2);
        while rest > 0 {
            let pair = u8::try_from(rest % 100).expect("a pair is below 100");
            out.push((pair + 1) ^ flip);
            rest /= 100;
        }
        out.split_at_mut(first).1.reverse();
        out.push(flip);
    }

    /// Reads what [`Number::encode`] wrote; refuses every other form.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Number, DecodeError> {
        let negative = match reader.u8()? {
            ZERO => return Ok(Number::ZERO),
            NEGATIVE => true,
            POSITIVE => false,
            _ => return Err(INVALID_NUMBER),
        };
        let flip = if negative { 0xff } else { 0 };
        let magnitude = i64::from(reader.u8()? ^ flip) + MAGNITUDE_MIN;
        let mut coefficient = 0u128;
        let mut pairs = 0i64;
        let mut last = 0u8;
        loop {
            let byte = reader.u8()? ^ flip;
            if byte == 0 {
                break;
            }
            let pair = byte - 1;
            let first = pairs == 0;
            pairs += 1;
            if pair > 99 || pairs > i64::from(DIGITS_MAX / 2) || (first && pair < 10) {
                return Err(INVALID_NUMBER);
            }
            coefficient = coefficient * 100 + u128::from(pair);
            last = pair;
        }
        if last == 0 {
            return Err(INVALID_NUMBER);
        }
        let exponent = magnitude - (2 * pairs - 1);
        Number::from_parts(negative, coefficient, exponent).map_err(|_| INVALID_NUMBER)
    }
}
