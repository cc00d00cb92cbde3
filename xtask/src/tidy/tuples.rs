//! Rejects tuples that only pack several statements or parameters into one.
//!
//! A tuple that a function returns may be destructured, and `if let` or `let … else` may match
//! several values at once.
//!
//! Tested below.

use super::Findings;

/// Checks one source file. `path` is relative to the root of the repository.
pub fn check(path: &str, text: &str, findings: &mut Findings) {
    let code = without_literals_and_comments(text);
    let line_of = |offset: usize| code[..offset].matches('\n').count() + 1;
    for offset in keyword_offsets(&code, "let (") {
        if binds_tuple_literal(&code[offset + "let ".len()..]) {
            let line = line_of(offset);
            findings.fail(format!("{path}:{line} binds a tuple; use one `let` for each value"));
        }
    }
    for offset in keyword_offsets(&code, "fn ") {
        if has_tuple_parameter(&code[offset..]) {
            let line = line_of(offset);
            findings.fail(format!(
                "{path}:{line} has a tuple parameter; use plain parameters or a named struct"
            ));
        }
    }
}

fn keyword_offsets<'a>(code: &'a str, keyword: &'a str) -> impl Iterator<Item = usize> + 'a {
    let offsets = code.match_indices(keyword).map(|(offset, _)| offset);
    offsets.filter(|offset| !code[..*offset].ends_with(|c: char| c.is_alphanumeric() || c == '_'))
}

/// Whether `code` begins with `(a, b) = (x, y);`, with or without a type.
fn binds_tuple_literal(code: &str) -> bool {
    let Some((_, rest)) = parenthesized(code) else { return false };
    let Some((_, value)) = rest.split_once('=') else { return false };
    let Some((elements, rest)) = parenthesized(value) else { return false };
    elements.len() > 1 && rest.starts_with(';')
}

/// Whether the function at the start of `code` has a parameter whose pattern or type is a tuple.
fn has_tuple_parameter(code: &str) -> bool {
    let Some(start) = find_outside_brackets(code, '(') else { return false };
    let Some((parameters, _)) = parenthesized(&code[start..]) else { return false };
    parameters.iter().any(|parameter| {
        let Some(colon) = find_outside_brackets(parameter, ':') else { return false };
        is_tuple(&parameter[..colon]) || is_tuple(&parameter[colon + 1..])
    })
}

fn is_tuple(code: &str) -> bool {
    parenthesized(code).is_some_and(|(elements, _)| elements.len() > 1)
}

/// Splits a leading `(a, b)` into its elements and the code that follows it.
fn parenthesized(code: &str) -> Option<(Vec<&str>, &str)> {
    let inner = code.trim_start().strip_prefix('(')?;
    let end = find_outside_brackets(inner, ')')?;
    let mut elements = Vec::new();
    let mut remaining = &inner[..end];
    while let Some(comma) = find_outside_brackets(remaining, ',') {
        elements.push(&remaining[..comma]);
        remaining = &remaining[comma + 1..];
    }
    if !remaining.trim().is_empty() {
        elements.push(remaining);
    }
    Some((elements, &inner[end + 1..]))
}

/// Finds `wanted` outside all brackets. Rustfmt surrounds operators with spaces, so an angle
/// bracket without a preceding space delimits generic arguments.
fn find_outside_brackets(code: &str, wanted: char) -> Option<usize> {
    let mut depth = 0_usize;
    let mut generic_depth = 0_usize;
    let mut previous = ' ';
    for (offset, character) in code.char_indices() {
        if character == wanted && depth == 0 && generic_depth == 0 {
            return Some(offset);
        }
        match character {
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth = depth.checked_sub(1)?,
            '<' if depth == 0 && !matches!(previous, ' ' | '<') => generic_depth += 1,
            '>' if depth == 0 && previous != '-' => generic_depth = generic_depth.saturating_sub(1),
            _ => {}
        }
        previous = character;
    }
    None
}

/// Replaces each comment and each string or character literal with `_`, and keeps its line breaks.
fn without_literals_and_comments(text: &str) -> String {
    let mut code = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let Some(length) = literal_or_comment_length(rest) else {
            code.push(first);
            rest = &rest[first.len_utf8()..];
            continue;
        };
        code.push('_');
        code.extend(rest[..length].matches('\n'));
        rest = &rest[length..];
    }
    code
}

fn literal_or_comment_length(text: &str) -> Option<usize> {
    if text.starts_with("//") {
        return Some(text.find('\n').unwrap_or(text.len()));
    }
    if let Some(raw) = text.strip_prefix('r') {
        let content = raw.trim_start_matches('#').strip_prefix('"')?;
        let hashes = &raw[..raw.len() - content.len() - 1];
        let (_, rest) = content.split_once(&format!("\"{hashes}"))?;
        return Some(text.len() - rest.len());
    }
    let mut characters = text.char_indices();
    let (_, quote) = characters.next().filter(|(_, first)| matches!(first, '"' | '\''))?;
    let is_lifetime =
        quote == '\'' && !text.starts_with("'\\") && text.chars().nth(2) != Some('\'');
    if is_lifetime {
        return None;
    }
    while let Some((offset, character)) = characters.next() {
        if character == '\\' {
            characters.next();
        } else if character == quote {
            return Some(offset + 1);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failures(text: &str) -> Vec<String> {
        let mut findings = Findings::default();
        check("a.rs", text, &mut findings);
        findings.failures
    }

    #[test]
    fn rejects_tuple_bindings_and_parameters() {
        for text in [
            "let (a, b) = (x, y);",
            "let (a, mut b): (u8, Vec<u8>) =\n    (f(\")\", 1), x < y);",
            "let (a, b) = ('(', r#\"\"(\"#);",
            "fn f((a, b): (u8, u8)) {}",
            "fn f((a, b): &Pair) {}",
            "fn f<'a, F: Fn(u8) -> u8>(map: Map<u8, u8>, pair: (&'a str, F)) {}",
        ] {
            assert_eq!(failures(text).len(), 1, "{text}");
        }
    }

    #[test]
    fn accepts_other_uses_of_tuples() {
        for text in [
            "let (a, b) = pair();",
            "let (a, b) = (self.pair)(x, y);",
            "let (a, b) = (x, y).into();",
            "if let (Some(a), Some(b)) = (x, y) {}",
            "let (Some(a), Some(b)) = (x, y) else { return };",
            "fn f(pairs: &[(u8, u8)], map: Map<u8, (u8, u8)>, unit: ()) -> (u8, u8) {}",
            "// let (a, b) = (x, y);\nlet text = \"let (a, b) = (x, y);\";",
        ] {
            assert_eq!(failures(text), Vec::<String>::new(), "{text}");
        }
    }

    #[test]
    fn reports_the_line() {
        assert!(failures("let s = \"\n\";\nlet (a, b) = (x, y);")[0].starts_with("a.rs:3 "));
    }
}
