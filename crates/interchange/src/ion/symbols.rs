//! The symbol table of a binary stream, which holds its field names and annotations.

use super::value::{Data, PARSED_BYTES_MAX, SYMBOL_TABLE};

/// The symbols with the IDs from 1.
const SYSTEM_SYMBOLS: [&str; 9] = [
    "$ion",
    "$ion_1_0",
    SYMBOL_TABLE,
    "name",
    "version",
    "imports",
    "symbols",
    "max_id",
    "$ion_shared_symbol_table",
];
/// The sustained bytes of symbol text per byte of input. Without a limit, a small object could fill
/// the memory with references to one long symbol.
const EXPANSION_RATIO_MAX: usize = 256;

#[derive(Default)]
pub struct Symbols {
    local: Vec<Option<String>>,
    local_bytes: usize,
    /// The resolved text that exceeds [`EXPANSION_RATIO_MAX`].
    excess_bytes: usize,
}

impl Symbols {
    pub fn reset(&mut self) {
        self.local = Vec::new();
        self.local_bytes = 0;
    }

    pub fn record_input_bytes(&mut self, bytes: usize) {
        let allowed = bytes.saturating_mul(EXPANSION_RATIO_MAX);
        self.excess_bytes = self.excess_bytes.saturating_sub(allowed);
    }

    pub fn resolve(&mut self, id: usize) -> Result<String, String> {
        let text =
            id.checked_sub(1).and_then(|index| match index.checked_sub(SYSTEM_SYMBOLS.len()) {
                None => SYSTEM_SYMBOLS.get(index).copied(),
                Some(index) => self.local.get(index)?.as_deref(),
            });
        let text = text.ok_or_else(|| format!("symbol {id} is not defined"))?;
        self.excess_bytes += text.len();
        if self.excess_bytes > PARSED_BYTES_MAX {
            return Err("the symbols expand to too much text; use the text encoding".to_owned());
        }
        Ok(text.to_owned())
    }

    /// Applies a local symbol table, which replaces or extends the current one.
    pub fn declare(&mut self, table: Data) -> Result<(), String> {
        let too_large = || "the symbol table is too large; use the text encoding".to_owned();
        let fields = match table {
            Data::Struct(fields) => fields,
            Data::Invalid(_) => return Err(too_large()),
            _ => Vec::new(),
        };
        let mut extends = false;
        let mut symbols = Vec::new();
        for (name, value) in fields {
            match (name.as_str(), value.data) {
                ("imports", Data::Text(text)) => extends = text == SYMBOL_TABLE,
                ("imports", Data::List(shared)) if !shared.is_empty() => {
                    return Err("shared symbol tables are not supported".to_owned());
                }
                ("symbols", Data::List(list)) => symbols = list,
                _ => {}
            }
        }
        if !extends {
            self.reset();
        }
        for symbol in symbols {
            let text = if let Data::Text(text) = symbol.data { Some(text) } else { None };
            self.local_bytes += size_of_val(&text) + text.as_ref().map_or(0, String::len);
            self.local.push(text);
        }
        if self.local_bytes > PARSED_BYTES_MAX { Err(too_large()) } else { Ok(()) }
    }
}
