//! The drills that a browser can start. It selects one by name, and never supplies a path or a command.

use anyhow::Context as _;
use meridian_drill::{SHIPPED_SCENARIOS, scenario_description};
use std::path::Path;

/// The scenario of the overview's button that kills a region.
pub const REGION_LOSS: &str = "region-loss";

pub struct Scenario {
    pub name: String,
    pub description: String,
    /// The text of its scenario file; none for [`REGION_LOSS`], which is a subcommand.
    pub file: Option<String>,
}

/// The shipped scenarios and those in `directory`, which replace shipped ones of the same name.
pub fn load_installed(directory: Option<&Path>) -> anyhow::Result<Vec<Scenario>> {
    let description = "Every node of the region that has the traffic is killed under load. The region is then restarted and fails back.";
    let mut all = vec![Scenario {
        name: REGION_LOSS.to_owned(),
        description: description.to_owned(),
        file: None,
    }];
    let mut add = |name: &str, text: String| {
        let description = scenario_description(&text)?;
        all.retain(|other| other.name != name);
        all.push(Scenario { name: name.to_owned(), description, file: Some(text) });
        anyhow::Ok(())
    };
    SHIPPED_SCENARIOS.into_iter().try_for_each(|(name, text)| add(name, text.to_owned()))?;
    let Some(directory) = directory else { return Ok(all) };
    let unreadable = || format!("cannot read the scenarios in {}", directory.display());
    let entries = std::fs::read_dir(directory).with_context(unreadable)?;
    let mut paths = entries
        .map(|entry| Ok(entry?.path()))
        .collect::<std::io::Result<Vec<_>>>()
        .with_context(unreadable)?;
    paths.retain(|path| path.extension().is_some_and(|suffix| suffix.eq_ignore_ascii_case("toml")));
    paths.sort();
    for path in paths {
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        // Editors and macOS leave hidden files beside the real ones.
        if !name.starts_with('.') {
            let text = meridian_client::operator_file::read(&path).map_err(anyhow::Error::new);
            text.and_then(|text| add(&name, text))
                .with_context(|| format!("invalid scenario file {}", path.display()))?;
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shipped_file_is_embedded() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/drills");
        assert_eq!(
            load_installed(Some(&directory)).unwrap().len(),
            load_installed(None).unwrap().len()
        );
    }

    #[test]
    fn an_invalid_file_is_named() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("typo.toml"), "[[step]]\nfalut = 'crash'").unwrap();
        let error = format!("{:#}", load_installed(Some(directory.path())).err().unwrap());
        assert!(error.contains("typo.toml") && error.contains("falut"), "{error}");
    }
}
