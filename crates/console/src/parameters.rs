//! The fields of a query string or a form, and links that carry them.

/// The maximum number of fields that are parsed. Every form of the console has fewer.
const FIELDS_MAX: usize = 64;

#[derive(Debug, Clone, Default)]
pub struct Parameters(Vec<(String, String)>);

impl Parameters {
    pub fn parse(encoded: &[u8]) -> Parameters {
        Parameters(form_urlencoded::parse(encoded).into_owned().take(FIELDS_MAX).collect())
    }

    /// The value, or an empty string if the field is absent.
    pub fn text(&self, name: &str) -> &str {
        self.iter().find(|(field, _)| *field == name).map_or("", |(_, value)| value)
    }

    /// The value, unless it is absent or empty.
    pub fn get(&self, name: &str) -> Option<&str> {
        Some(self.text(name)).filter(|value| !value.is_empty())
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// A link with these fields, of which `changed` replaces some.
    pub fn link_with(&self, path: &str, changed: &[(&str, &str)]) -> String {
        let is_kept = |name: &str| name != "done" && changed.iter().all(|other| other.0 != name);
        let kept = self.iter().filter(|(name, _)| is_kept(name));
        link(path, &kept.chain(changed.iter().copied()).collect::<Vec<_>>())
    }
}

/// A link within the console. Empty fields are omitted.
pub fn link(path: &str, fields: &[(&str, &str)]) -> String {
    let fields = fields.iter().filter(|(_, value)| !value.is_empty());
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_preserves_any_text() {
        let text = "a&b=c #\"<😀>+%\n";
        let url = link("/item", &[("key", text), ("after", "")]);
        let parsed = Parameters::parse(url.strip_prefix("/item?").unwrap().as_bytes());
        assert_eq!((parsed.text("key"), parsed.get("after")), (text, None));
        assert_eq!(parsed.link_with("/x", &[("key", "1")]), "/x?key=1");
    }
}
