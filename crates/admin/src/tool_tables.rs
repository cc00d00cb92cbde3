//! Tells the tables of applications from those of Meridian's own tools.

/// False for the tables that drills create, and for the default table of `monitor`.
pub fn is_application_table(name: &str) -> bool {
    let id = name.strip_prefix("drill-").and_then(|rest| rest.split('-').next());
    let is_drill =
        id.is_some_and(|id| id.len() == 16 && id.bytes().all(|it| it.is_ascii_hexdigit()));
    !is_drill && name != "meridian-monitor"
}
