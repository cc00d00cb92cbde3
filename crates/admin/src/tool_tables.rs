//! Distinguishes the tables of applications from those of Meridian's own tools.

/// The default table of `meridian monitor`.
pub const MONITOR_TABLE: &str = "meridian-monitor";

/// False for the tables that drills create, the default table of `monitor`, and the groups of global indexes.
pub fn is_application_table(name: &str) -> bool {
    let id = name.strip_prefix("drill-").and_then(|rest| rest.split('-').next());
    let is_drill =
        id.is_some_and(|id| id.len() == 16 && id.bytes().all(|it| it.is_ascii_hexdigit()));
    !is_drill && name != MONITOR_TABLE && !name.contains('/')
}
