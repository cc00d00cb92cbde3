//! A position in Ion text whose end may not have arrived yet.

use super::value::TRUNCATED;

pub struct Cursor<'a> {
    input: &'a [u8],
    position: usize,
    has_seen_end: bool,
}

pub fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

impl<'a> Cursor<'a> {
    pub fn new(input: &'a [u8]) -> Self {
        Cursor { input, position: 0, has_seen_end: false }
    }

    pub fn consumed(&self) -> &'a [u8] {
        self.input.get(..self.position).unwrap_or_default()
    }

    /// Whether more input could have changed a result, including an error.
    pub fn has_seen_end(&self) -> bool {
        self.has_seen_end
    }

    pub fn peek(&mut self, ahead: usize) -> Option<u8> {
        let byte = self.input.get(self.position + ahead).copied();
        self.has_seen_end |= byte.is_none();
        byte
    }

    pub fn byte(&mut self) -> Result<u8, String> {
        let byte = self.peek(0).ok_or(TRUNCATED)?;
        self.position += 1;
        Ok(byte)
    }

    pub fn is_at(&mut self, token: &str) -> bool {
        token.bytes().enumerate().all(|(ahead, byte)| self.peek(ahead) == Some(byte))
    }

    /// Consumes `token` if it is next.
    pub fn accept(&mut self, token: &str) -> bool {
        let is_next = self.is_at(token);
        if is_next {
            self.position += token.len();
        }
        is_next
    }

    pub fn require(&mut self, token: &str) -> Result<(), String> {
        if self.accept(token) { Ok(()) } else { Err(self.expected_error(&format!("'{token}'"))) }
    }

    pub fn expected_error(&mut self, what: &str) -> String {
        match self.peek(0) {
            Some(byte) => format!("expected {what}, found '{}'", byte.escape_ascii()),
            None => TRUNCATED.to_owned(),
        }
    }

    pub fn take_while(&mut self, is_wanted: impl Fn(u8) -> bool) -> &'a [u8] {
        let start = self.position;
        while self.peek(0).is_some_and(&is_wanted) {
            self.position += 1;
        }
        self.input.get(start..self.position).unwrap_or_default()
    }

    /// Skips whitespace and comments.
    pub fn skip_space(&mut self) -> Result<(), String> {
        loop {
            self.take_while(is_space);
            if self.accept("//") {
                self.take_while(|byte| byte != b'\n' && byte != b'\r');
            } else if self.accept("/*") {
                while !self.accept("*/") {
                    self.byte().map_err(|_| "a comment is not closed")?;
                }
            } else {
                return Ok(());
            }
        }
    }
}
