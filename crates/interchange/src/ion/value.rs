//! The values that both parsers produce, and the limits that they share.

use meridian_model::{Number, NumberError};

/// The deepest nesting that the parsers accept. Items have a lower limit, but exceeding that only invalidates the row.
const DEPTH_LEVELS_MAX: usize = 128;
/// The memory limit of one parsed row or symbol table. The largest item needs less.
pub const PARSED_BYTES_MAX: usize = 48 * 1024 * 1024;
/// The longest binary integer that is converted. The largest number has 419 bits.
const INTEGER_BITS_MAX: usize = 1024;

pub const ITEM_TOO_LARGE: &str = "Item size has exceeded the maximum allowed size";
pub const TRUNCATED: &str = "the object ends within a value";
pub const SYMBOL_TABLE: &str = "$ion_symbol_table";

/// The result of parsing the beginning of a stream's remaining input.
pub enum Step {
    /// Whitespace, version markers and symbol tables are not rows.
    Parsed { bytes: usize, row: Option<Value> },
    /// Nothing was consumed. Another attempt is worthwhile once the input has this length.
    Incomplete { retry_bytes: usize },
}

pub struct Value {
    pub annotations: Vec<String>,
    pub data: Data,
}

pub enum Data {
    Null,
    Bool(bool),
    Number(Number),
    /// A string or a symbol.
    Text(String),
    /// A blob or a clob.
    Bytes(Vec<u8>),
    List(Vec<Value>),
    Struct(Vec<(String, Value)>),
    /// A value that no item can hold, with the reason.
    Invalid(String),
}

impl Value {
    /// Whether the value is annotated as a symbol table, which has meaning only at the top level of a stream.
    pub fn is_symbol_table(&self) -> bool {
        self.annotations.first().is_some_and(|first| first == SYMBOL_TABLE)
    }
}

impl Data {
    pub fn unsupported(what: &str) -> Data {
        Data::Invalid(format!("DynamoDB has no type for {what}; write it as a string"))
    }

    /// `text` is in DynamoDB's notation.
    pub fn decimal(text: &str) -> Data {
        Number::parse(text).map_or_else(|error| Data::Invalid(error.to_string()), Data::Number)
    }

    /// The shortest decimal that converts back to the same float.
    pub fn float(float: impl Into<f64> + std::fmt::LowerExp + Copy) -> Data {
        match float.into().is_finite() {
            true => Data::decimal(&format!("{float:e}")),
            false => Data::unsupported("an infinite or NaN float"),
        }
    }

    /// An integer times `10^exponent`. Its big-endian `digits` have `bits` bits each, at most 8.
    pub fn scaled(is_negative: bool, digits: &[u8], bits: usize, exponent: i64) -> Data {
        const LIMB: u64 = 1_000_000_000_000_000;
        let mut limbs = vec![0];
        for (count, digit) in digits.iter().skip_while(|digit| **digit == 0).enumerate() {
            if count * bits >= INTEGER_BITS_MAX {
                return Data::Invalid(NumberError::TooPrecise.to_string());
            }
            let mut carry = u64::from(*digit);
            for limb in &mut limbs {
                let sum = (*limb << bits) + carry;
                *limb = sum % LIMB;
                carry = sum / LIMB;
            }
            limbs.extend((carry > 0).then_some(carry));
        }
        let decimal: String = limbs.iter().rev().map(|limb| format!("{limb:015}")).collect();
        Data::decimal(&format!("{}{decimal}e{exponent}", if is_negative { "-" } else { "" }))
    }
}

/// Counts the memory of one row. Beyond the limit, a parser discards values until the row ends.
#[derive(Default)]
pub struct Budget {
    used_bytes: usize,
}

impl Budget {
    pub fn push<T>(&mut self, container: &mut Vec<T>, element: T) {
        self.used_bytes += size_of::<T>();
        if self.used_bytes <= PARSED_BYTES_MAX {
            container.push(element);
        }
    }

    pub fn value(&mut self, annotations: Vec<String>, data: Data) -> Value {
        self.used_bytes += match &data {
            Data::Text(text) | Data::Invalid(text) => text.len(),
            Data::Bytes(bytes) => bytes.len(),
            _ => 0,
        };
        Value { annotations, data }
    }

    /// Invalidates a row of which parts were discarded.
    pub fn finish(self, mut row: Value) -> Value {
        if self.used_bytes > PARSED_BYTES_MAX {
            row.data = Data::Invalid(ITEM_TOO_LARGE.to_owned());
        }
        row
    }
}

pub fn check_depth(depth: usize) -> Result<(), String> {
    if depth > DEPTH_LEVELS_MAX {
        return Err(format!("values are nested more than {DEPTH_LEVELS_MAX} levels deep"));
    }
    Ok(())
}

pub fn utf8(bytes: Vec<u8>) -> Result<String, String> {
    String::from_utf8(bytes).map_err(|_| "a string is not UTF-8".to_owned())
}
