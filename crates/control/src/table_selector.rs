//! Selects tables by name and tag, for backup plans and recovery objectives.
//!
//! Tested below, and through the plans by `backup_plan/tests`.

use std::collections::BTreeMap;

/// The most entries in each list.
pub const ENTRIES_MAX: usize = 1000;
/// The maximum total size of the patterns and tags of one objective.
pub const SELECTOR_BYTES_MAX: usize = 16 << 10;
const PATTERN_BYTES_MAX: usize = 255;

pub type Tags = BTreeMap<String, String>;

#[derive(Debug, Clone, Copy)]
pub struct TableSelector<'a> {
    /// Patterns of table names, in which `*` stands for any characters.
    pub tables: &'a [String],
    /// A table is also selected if it has all of these tags. The values are patterns.
    pub tags: &'a Tags,
    /// Patterns of names that are never selected.
    pub exclude: &'a [String],
}

/// Whether a pattern, in which `*` stands for any characters, matches a whole text.
pub fn matches(pattern: &str, text: &str) -> bool {
    let Some((prefix, rest)) = pattern.split_once('*') else { return pattern == text };
    let (middle, suffix) = rest.rsplit_once('*').unwrap_or(("", rest));
    let between = text.strip_prefix(prefix).and_then(|text| text.strip_suffix(suffix));
    let found =
        |text| middle.split('*').try_fold(text, |text: &str, part| Some(text.split_once(part)?.1));
    between.and_then(found).is_some()
}

/// Whether a text has 1 to `length_max` letters, digits and `symbols`.
pub fn consists_of(text: &str, length_max: usize, symbols: &str) -> bool {
    (1..=length_max).contains(&text.len())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || symbols.contains(c))
}

impl TableSelector<'_> {
    /// The error names the field of the request.
    pub fn check(self) -> Result<(), String> {
        if self.tables.is_empty() && self.tags.is_empty() {
            return Err("`tables`: or `tags` must select tables; [\"*\"] selects all".to_owned());
        }
        for (field, patterns) in [("tables", self.tables), ("exclude", self.exclude)] {
            let is_wrong = |pattern: &&String| !consists_of(pattern, PATTERN_BYTES_MAX, "_-.*");
            if let Some(wrong) = patterns.iter().find(is_wrong) {
                return Err(format!(
                    "`{field}`: `{wrong}` matches no table; use the characters of names, and `*`"
                ));
            }
        }
        for (field, length) in [
            ("tables", self.tables.len()),
            ("exclude", self.exclude.len()),
            ("tags", self.tags.len()),
        ] {
            if length > ENTRIES_MAX {
                return Err(format!("`{field}`: has more than {ENTRIES_MAX} entries"));
            }
        }
        Ok(())
    }

    pub fn selects_tags(self, tags: &Tags) -> bool {
        let has = |(key, pattern): (&String, &String)| {
            tags.get(key).is_some_and(|it| matches(pattern, it))
        };
        !self.tags.is_empty() && self.tags.iter().all(has)
    }

    pub fn excludes(self, name: &str) -> bool {
        self.exclude.iter().any(|pattern| matches(pattern, name))
    }

    /// `is_tagged` says whether [`Self::selects_tags`] holds for any replica of the table.
    pub fn selects(self, name: &str, is_tagged: bool) -> bool {
        (is_tagged || self.tables.iter().any(|pattern| matches(pattern, name)))
            && !self.excludes(name)
    }

    /// The entries of `tables` that select none of these tables, each given by its name and `is_tagged`.
    pub fn unmatched_patterns(self, tables: &[(&str, bool)]) -> Vec<String> {
        let is_unmatched = |entry: &&String| {
            !tables.iter().any(|(name, _)| matches(entry, name) && !self.excludes(name))
        };
        self.tables.iter().filter(is_unmatched).cloned().collect()
    }

    /// The tags as text, if they select none of these tables.
    pub fn unmatched_tags(self, tables: &[(&str, bool)]) -> Option<String> {
        let is_used = tables.iter().any(|(name, is_tagged)| *is_tagged && !self.excludes(name));
        let tags = self.tags.iter().map(|(key, pattern)| format!("{key}={pattern}"));
        (!self.tags.is_empty() && !is_used).then(|| Vec::from_iter(tags).join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_names() {
        for (pattern, name, expected) in [
            ("a", "a", true),
            ("a", "ab", false),
            ("*", "", true),
            ("a*", "ba", false),
            ("ab*ba", "aba", false),
            ("a*b*c", "acb", false),
            ("a*b*c*", "a-b-c-", true),
            ("*b*b*", "ab", false),
        ] {
            assert_eq!(matches(pattern, name), expected, "{pattern} {name}");
        }
    }
}
