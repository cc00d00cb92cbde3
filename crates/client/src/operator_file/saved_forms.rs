//! A text as editors and shells save it, for the tests of each kind of file.

/// The forms that a reader must treat as `text` itself.
pub fn accepted(text: &str) -> Vec<Vec<u8>> {
    let windows = text.replace('\n', "\r\n");
    let marked = format!("\u{feff}{windows}");
    vec![
        text.into(),
        format!("\u{feff}{text}").into_bytes(),
        windows.into_bytes(),
        utf16(&marked, u16::to_le_bytes),
        utf16(&marked, u16::to_be_bytes),
        marked.into_bytes(),
    ]
}

/// The forms that a reader must refuse, each with the cause that its error names. `text` must have a character of
/// Windows-1252 that is not ASCII.
pub fn refused(text: &str) -> Vec<(Vec<u8>, &'static str)> {
    let marked = format!("\u{feff}{text}");
    vec![
        (utf16(text, u16::to_le_bytes), "UTF-16 without a byte order mark"),
        (utf16(text, u16::to_be_bytes), "UTF-16 without a byte order mark"),
        (encoding_rs::WINDOWS_1252.encode(text).0.into_owned(), "Windows-1252"),
        (marked.chars().map(u32::from).flat_map(u32::to_le_bytes).collect(), "UTF-32"),
        (marked.chars().map(u32::from).flat_map(u32::to_be_bytes).collect(), "UTF-32"),
    ]
}

fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(order).collect()
}
