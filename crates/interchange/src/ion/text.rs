//! Parses the structure of Ion text.
//!
//! The end of a row is known only by parsing it. An incomplete row is therefore parsed again from
//! its beginning when the input has doubled, which keeps the total time linear.
//!
//! Tested by `ion/tests.rs`.

use super::cursor::{Cursor, is_space};
use super::literals::{self, LONG_QUOTE};
use super::value::{Budget, Data, Step, Value, check_depth};

const OPERATORS: &[u8] = b"!#%&*+-./;<=>?@^`|~";
const TYPE_NAMES: &str =
    "null bool int float decimal timestamp symbol string clob blob list sexp struct";

/// The position of a stream relative to a top-level list.
#[derive(Clone, Copy, Default, PartialEq)]
enum Place {
    #[default]
    TopLevel,
    BeforeElement,
    AfterElement,
}

#[derive(Default)]
pub struct TextStream {
    place: Place,
    line_breaks: usize,
}

impl TextStream {
    pub fn step(&mut self, input: &[u8], is_last: bool) -> Result<Step, String> {
        if input.is_empty() && self.place == Place::TopLevel {
            return Ok(Step::Incomplete { retry_bytes: 1 });
        }
        let mut parser = Parser { cursor: Cursor::new(input), budget: Budget::default() };
        let is_blank = !parser.cursor.take_while(is_space).is_empty();
        let parsed = if is_blank { Ok((self.place, None)) } else { parser.row(self.place) };
        if parser.cursor.has_seen_end() && !is_last && !is_blank {
            return Ok(Step::Incomplete { retry_bytes: 2 * input.len() });
        }
        let consumed = parser.cursor.consumed();
        self.line_breaks += consumed.iter().filter(|byte| **byte == b'\n').count();
        let line = self.line_breaks + 1;
        let (place, row) =
            parsed.map_err(|reason| format!("Cannot read Ion text at line {line}: {reason}"))?;
        self.place = place;
        Ok(Step::Parsed { bytes: consumed.len(), row: row.map(|row| parser.budget.finish(row)) })
    }
}

struct Parser<'a> {
    cursor: Cursor<'a>,
    budget: Budget,
}

fn is_identifier(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$')
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

impl Parser<'_> {
    /// Parses a row, or one element that is not a row, such as a comma or a bracket of a top-level list.
    fn row(&mut self, place: Place) -> Result<(Place, Option<Value>), String> {
        self.cursor.skip_space()?;
        Ok(match place {
            Place::TopLevel if self.cursor.peek(0).is_none() => (place, None),
            Place::TopLevel if self.cursor.accept("[") => (Place::BeforeElement, None),
            Place::TopLevel => (place, self.top_level_value()?),
            _ if self.cursor.accept("]") => (Place::TopLevel, None),
            Place::BeforeElement => (Place::AfterElement, Some(self.value(0)?)),
            Place::AfterElement => {
                self.cursor.require(",")?;
                (Place::BeforeElement, None)
            }
        })
    }

    fn top_level_value(&mut self) -> Result<Option<Value>, String> {
        let value = self.value(0)?;
        if let Data::Text(text) = &value.data
            && let Some((major, minor)) = text.strip_prefix("$ion_").and_then(|v| v.split_once('_'))
            && is_digits(major)
        {
            let is_supported = (major, minor) == ("1", "0");
            return if is_supported { Ok(None) } else { Err("only Ion 1.0 is supported".into()) };
        }
        Ok(Some(value).filter(|value| !value.is_symbol_table()))
    }

    fn value(&mut self, depth: usize) -> Result<Value, String> {
        check_depth(depth)?;
        let mut annotations = Vec::new();
        let data = loop {
            self.cursor.skip_space()?;
            let symbol = match self.cursor.peek(0) {
                Some(b'\'') if !self.cursor.is_at(LONG_QUOTE) => {
                    literals::string(&mut self.cursor)?
                }
                Some(b'"' | b'\'') => break Data::Text(literals::string(&mut self.cursor)?),
                Some(b'0'..=b'9' | b'-' | b'+') => break literals::numeric(&mut self.cursor)?,
                Some(byte) if is_identifier(byte) => {
                    let word = self.identifier()?;
                    match word.as_str() {
                        "null" => break self.null()?,
                        "true" | "false" => break Data::Bool(word == "true"),
                        "nan" => break Data::float(f64::NAN),
                        _ => word,
                    }
                }
                _ if self.cursor.accept("{{") => {
                    break Data::Bytes(literals::lob(&mut self.cursor)?);
                }
                _ if self.cursor.accept("{") => {
                    break Data::Struct(self.separated("}", |parser| parser.field(depth + 1))?);
                }
                _ if self.cursor.accept("[") => {
                    break Data::List(self.separated("]", |parser| parser.value(depth + 1))?);
                }
                _ if self.cursor.accept("(") => break self.s_expression(depth + 1)?,
                _ => return Err(self.cursor.expected_error("a value")),
            };
            self.cursor.skip_space()?;
            if !self.cursor.accept("::") {
                break Data::Text(symbol);
            }
            self.budget.push(&mut annotations, symbol);
        };
        Ok(self.budget.value(annotations, data))
    }

    fn identifier(&mut self) -> Result<String, String> {
        let word = String::from_utf8_lossy(self.cursor.take_while(is_identifier));
        if word.strip_prefix('$').is_some_and(is_digits) {
            return Err(format!(
                "symbol IDs are not supported in text; quote or replace {word:.20}"
            ));
        }
        Ok(word.into_owned())
    }

    /// Parses the optional type after `null`.
    fn null(&mut self) -> Result<Data, String> {
        if self.cursor.accept(".") {
            let name = self.identifier()?;
            if !TYPE_NAMES.split(' ').any(|known| known == name) {
                return Err(format!("null.{name:.20} has an unknown type"));
            }
        }
        Ok(Data::Null)
    }

    fn field(&mut self, depth: usize) -> Result<(String, Value), String> {
        let name = match self.cursor.peek(0) {
            Some(b'"' | b'\'') => literals::string(&mut self.cursor)?,
            Some(byte) if is_identifier(byte) => self.identifier()?,
            _ => return Err(self.cursor.expected_error("a field name")),
        };
        self.cursor.skip_space()?;
        self.cursor.require(":")?;
        Ok((name, self.value(depth)?))
    }

    /// Parses the rest of a list or a struct. A comma may follow the last element.
    fn separated<T>(
        &mut self,
        close: &str,
        element: impl Fn(&mut Self) -> Result<T, String>,
    ) -> Result<Vec<T>, String> {
        let mut elements = Vec::new();
        loop {
            self.cursor.skip_space()?;
            if self.cursor.accept(close) {
                return Ok(elements);
            }
            let parsed = element(self)?;
            self.budget.push(&mut elements, parsed);
            self.cursor.skip_space()?;
            if !self.cursor.accept(",") && !self.cursor.is_at(close) {
                return Err(self.cursor.expected_error(&format!("',' or '{close}'")));
            }
        }
    }

    /// Skips an S-expression, which no item can hold, so that the following rows can be read.
    fn s_expression(&mut self, depth: usize) -> Result<Data, String> {
        loop {
            self.cursor.skip_space()?;
            if self.cursor.accept(")") {
                return Ok(Data::unsupported("an S-expression"));
            }
            if self.cursor.peek(0).is_some_and(|byte| OPERATORS.contains(&byte)) {
                self.cursor.byte()?;
            } else {
                self.value(depth)?;
            }
        }
    }
}
