//! The notice of a binary that is not optimized.

/// The notice that a binary with debug assertions prints when it starts a server or a drill.
pub const QUICK_BUILD_NOTICE: Option<&str> = if cfg!(debug_assertions) {
    Some("this is a quick build; build with --release for production and for measurements")
} else {
    None
};

/// Prints [`QUICK_BUILD_NOTICE`], if there is one, on stderr.
pub fn print_quick_build_notice() {
    if let Some(notice) = QUICK_BUILD_NOTICE {
        meridian_client::stderr::line(format_args!("note: {notice}"));
    }
}
