//! Compares terminal output with the files in `snapshots`.

use meridian_client::readable::COLUMNS_MAX;

/// Also checks the width of the text. `MERIDIAN_REWRITE=1` regenerates the file.
pub fn assert_snapshot(name: &str, text: &str) {
    assert!(text.lines().all(|line| line.chars().count() <= COLUMNS_MAX), "{text}");
    let file = format!("{}/snapshots/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    let text = format!("{text}\n");
    if std::env::var_os("MERIDIAN_REWRITE").is_some() {
        std::fs::write(&file, &text).unwrap();
    }
    let expected = std::fs::read_to_string(&file).unwrap();
    assert!(
        text == expected,
        "{name}.txt differs; if that is intended, run with MERIDIAN_REWRITE=1:\n{text}"
    );
}
