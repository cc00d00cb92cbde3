//! Parses binary Ion.
//!
//! Every value begins with its type and length, so a row is parsed only once it is complete, and
//! one that is too long is refused before it is read.
//!
//! Tested by `ion/tests.rs`.

use super::symbols::Symbols;
use super::value::{Budget, Data, Step, TRUNCATED, Value, check_depth, utf8};
use crate::rows::ROW_BYTES_MAX;

/// The first byte of a version marker. No text can begin with it.
pub const MARKER_START: u8 = 0xe0;
const VERSION_MARKER: [u8; 4] = [MARKER_START, 1, 0, 0xea];
/// The longest variable-length integer, which holds 63 bits.
const VARIABLE_BYTES_MAX: usize = 9;
const OVERRUN: &str = "a value is longer than its container";

// The high four bits of a type descriptor.
const PADDING: u8 = 0;
const BOOL: u8 = 1;
const POSITIVE_INT: u8 = 2;
const NEGATIVE_INT: u8 = 3;
const FLOAT: u8 = 4;
const DECIMAL: u8 = 5;
const TIMESTAMP: u8 = 6;
const SYMBOL: u8 = 7;
const STRING: u8 = 8;
const CLOB: u8 = 9;
const BLOB: u8 = 10;
const LIST: u8 = 11;
const S_EXPRESSION: u8 = 12;
const STRUCT: u8 = 13;
const ANNOTATED: u8 = 14;

// The low four bits, where they are not the length.
const SORTED: u8 = 1;
const LENGTH_FOLLOWS: u8 = 14;
const NULL: u8 = 15;

#[derive(Default)]
pub struct BinaryStream {
    symbols: Symbols,
    offset: usize,
    /// The offset at which the last top-level list ends.
    list_end: usize,
}

impl BinaryStream {
    pub fn step(&mut self, input: &[u8], is_last: bool) -> Result<Step, String> {
        let offset = self.offset;
        let malformed = |reason: &str| format!("Cannot read binary Ion at byte {offset}: {reason}");
        let step = self.row(input).map_err(|reason| malformed(&reason))?;
        if let Step::Parsed { bytes, .. } = step {
            self.offset += bytes;
            self.symbols.record_input_bytes(bytes);
        } else if is_last && (!input.is_empty() || offset < self.list_end) {
            return Err(malformed(TRUNCATED));
        }
        Ok(step)
    }

    /// Parses a row, or one element that is not a row, such as a version marker or the header of a top-level list.
    fn row(&mut self, input: &[u8]) -> Result<Step, String> {
        let is_top_level = self.offset >= self.list_end;
        if is_top_level && input.first() == Some(&MARKER_START) {
            return self.version_marker(input);
        }
        let mut rest = input;
        let header = match Header::read(&mut rest) {
            Err(_) if input.len() <= VARIABLE_BYTES_MAX => {
                return Ok(Step::Incomplete { retry_bytes: input.len() + 1 });
            }
            header => header?,
        };
        let header_bytes = input.len() - rest.len();
        let bytes = header_bytes.saturating_add(header.length);
        if is_top_level && header.kind == LIST && header.low != NULL {
            self.list_end = self.offset.saturating_add(bytes);
            return Ok(Step::Parsed { bytes: header_bytes, row: None });
        }
        if bytes > ROW_BYTES_MAX {
            return Err(format!("a value is longer than {ROW_BYTES_MAX} bytes"));
        }
        if !is_top_level && self.offset + bytes > self.list_end {
            return Err(OVERRUN.to_owned());
        }
        let Some(mut encoded) = input.get(..bytes) else {
            return Ok(Step::Incomplete { retry_bytes: bytes });
        };
        let mut parser = Parser { symbols: &mut self.symbols, budget: Budget::default() };
        let mut row = parser.value(&mut encoded, 0)?.map(|row| parser.budget.finish(row));
        if let Some(table) = row.take_if(|row| is_top_level && row.is_symbol_table()) {
            self.symbols.declare(table.data)?;
        }
        Ok(Step::Parsed { bytes, row })
    }

    fn version_marker(&mut self, input: &[u8]) -> Result<Step, String> {
        match input.first_chunk() {
            None => Ok(Step::Incomplete { retry_bytes: VERSION_MARKER.len() }),
            Some(&VERSION_MARKER) => {
                self.symbols.reset();
                Ok(Step::Parsed { bytes: VERSION_MARKER.len(), row: None })
            }
            Some(_) => Err("only Ion 1.0 is supported".to_owned()),
        }
    }
}

/// The two halves of a type descriptor, and the length of the body.
struct Header {
    kind: u8,
    low: u8,
    length: usize,
}

impl Header {
    fn read(input: &mut &[u8]) -> Result<Header, String> {
        let descriptor = input.split_off_first().ok_or(OVERRUN)?;
        let kind = descriptor >> 4;
        let low = descriptor & 0x0f;
        let length = match (kind, low) {
            (BOOL, _) | (_, NULL) => 0,
            (STRUCT, SORTED) | (_, LENGTH_FOLLOWS) => variable_unsigned(input)?,
            _ => usize::from(low),
        };
        Ok(Header { kind, low, length })
    }
}

struct Parser<'a> {
    symbols: &'a mut Symbols,
    budget: Budget,
}

impl Parser<'_> {
    /// Parses one value; `None` if it is padding.
    fn value(&mut self, input: &mut &[u8], depth: usize) -> Result<Option<Value>, String> {
        check_depth(depth)?;
        let mut header = Header::read(input)?;
        let mut body = input.split_off(..header.length).ok_or(OVERRUN)?;
        let mut annotations = Vec::new();
        if header.kind == PADDING && header.low != NULL {
            return Ok(None);
        }
        if header.kind == ANNOTATED {
            let length = variable_unsigned(&mut body)?;
            let mut ids = body.split_off(..length).ok_or(OVERRUN)?;
            while !ids.is_empty() {
                let annotation = self.symbols.resolve(variable_unsigned(&mut ids)?)?;
                self.budget.push(&mut annotations, annotation);
            }
            header = Header::read(&mut body)?;
            if header.length != body.len() {
                return Err("an annotated value has the wrong length".to_owned());
            }
        }
        let data = self.data(&header, body, depth)?;
        Ok(Some(self.budget.value(annotations, data)))
    }

    fn data(&mut self, header: &Header, body: &[u8], depth: usize) -> Result<Data, String> {
        Ok(match (header.kind, header.low) {
            (..=STRUCT, NULL) => Data::Null,
            (BOOL, 0 | 1) => Data::Bool(header.low == 1),
            (POSITIVE_INT, _) => Data::scaled(false, body, 8, 0),
            (NEGATIVE_INT, _) => Data::scaled(true, body, 8, 0),
            (FLOAT | DECIMAL, _) if body.is_empty() => Data::decimal("0"),
            (FLOAT, 4) => Data::float(f32::from_be_bytes(*body.first_chunk().ok_or(OVERRUN)?)),
            (FLOAT, 8) => Data::float(f64::from_be_bytes(*body.first_chunk().ok_or(OVERRUN)?)),
            (DECIMAL, _) => decimal(body)?,
            (TIMESTAMP, _) => Data::unsupported("a timestamp"),
            (SYMBOL, _) => {
                let append = |id: usize, byte: &u8| id.saturating_mul(256) | usize::from(*byte);
                Data::Text(self.symbols.resolve(body.iter().fold(0, append))?)
            }
            (STRING, _) => Data::Text(utf8(body.to_vec())?),
            (CLOB | BLOB, _) => Data::Bytes(body.to_vec()),
            (LIST, _) => self.list(body, depth + 1)?,
            (S_EXPRESSION, _) => Data::unsupported("an S-expression"),
            (STRUCT, _) => self.fields(body, depth + 1)?,
            (kind, low) => return Err(format!("the type descriptor 0x{kind:x}{low:x} is invalid")),
        })
    }

    fn list(&mut self, mut body: &[u8], depth: usize) -> Result<Data, String> {
        let mut elements = Vec::new();
        while !body.is_empty() {
            if let Some(element) = self.value(&mut body, depth)? {
                self.budget.push(&mut elements, element);
            }
        }
        Ok(Data::List(elements))
    }

    fn fields(&mut self, mut body: &[u8], depth: usize) -> Result<Data, String> {
        let mut fields = Vec::new();
        while !body.is_empty() {
            let name = variable_unsigned(&mut body)?;
            if let Some(value) = self.value(&mut body, depth)? {
                self.budget.push(&mut fields, (self.symbols.resolve(name)?, value));
            }
        }
        Ok(Data::Struct(fields))
    }
}

/// An exponent followed by a coefficient, each as a sign bit and a magnitude.
fn decimal(mut body: &[u8]) -> Result<Data, String> {
    let exponent_sign = if body.first().is_some_and(|first| first & 0x40 != 0) { -1 } else { 1 };
    let exponent = exponent_sign * variable(&mut body, 0x3f)?;
    let (first, rest) = body.split_first().unwrap_or((&0, &[]));
    Ok(Data::scaled(first & 0x80 != 0, &[&[first & 0x7f], rest].concat(), 8, exponent))
}

fn variable_unsigned(input: &mut &[u8]) -> Result<usize, String> {
    variable(input, 0x7f).map(|value| usize::try_from(value).unwrap_or(usize::MAX))
}

/// Reads seven bits from each byte, up to the one whose high bit is set.
fn variable(input: &mut &[u8], first_mask: u8) -> Result<i64, String> {
    let mut value = 0;
    let mut mask = first_mask;
    for _ in 0..VARIABLE_BYTES_MAX {
        let byte = input.split_off_first().ok_or(OVERRUN)?;
        value = value << 7 | i64::from(byte & mask);
        mask = 0x7f;
        if byte & 0x80 != 0 {
            return Ok(value);
        }
    }
    Err("a length, symbol ID or exponent is too large".to_owned())
}
