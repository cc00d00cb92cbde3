//! The rules of the selection, on directories of their own.

use super::*;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use tempfile::TempDir;

struct Home {
    folder: TempDir,
    sources: Sources,
}

impl Home {
    fn new() -> Home {
        let folder = tempfile::tempdir().unwrap();
        let sources = Sources {
            remembered_file: Some(folder.path().join("config/selection.json")),
            running_directory: Some(folder.path().join("state/running")),
            ..Sources::default()
        };
        Home { folder, sources }
    }

    /// A directory as `deploy render` writes it.
    fn rendered(&self, name: &str) -> PathBuf {
        let directory = self.folder.path().join(name);
        fs::create_dir_all(directory.join("secrets")).unwrap();
        let cluster = r#"{"router": "http://127.0.0.1:1", "regions": [], "ca": "secrets/ca.crt"}"#;
        fs::write(directory.join("cluster.json"), cluster).unwrap();
        fs::write(directory.join("secrets/ca.crt"), "").unwrap();
        fs::write(directory.join("secrets/cluster.secret"), "correct-horse-battery").unwrap();
        directory
    }

    fn remember(&self, directory: &Path) {
        let file = self.sources.remembered_file.as_ref().unwrap();
        remembered::write(file, &Location::of(directory).unwrap()).unwrap();
    }

    fn run(&self, name: &str) -> running::Registration {
        let directory = self.rendered(name);
        let server = Server { name: "dev".to_owned(), endpoint: String::new(), directory };
        running::register(self.sources.running_directory.as_ref().unwrap(), server).unwrap()
    }

    fn select(&self, cluster: Option<&Path>, reach: Reach) -> anyhow::Result<Option<Selection>> {
        self.sources.select(&Request { cluster, ca: None, reach, secret: DefaultSecret::Any })
    }

    /// The name of the selected cluster's directory.
    fn selected(&self, cluster: Option<&Path>, reach: Reach) -> Option<String> {
        let file = self.select(cluster, reach).unwrap()?.location.cluster;
        Some(file.parent()?.file_name()?.to_str()?.to_owned())
    }

    fn secret(&self, cluster: &Path, secret: DefaultSecret) -> Option<PathBuf> {
        let request = Request { cluster: Some(cluster), ca: None, reach: Reach::Running, secret };
        self.sources.select(&request).unwrap().unwrap().location.secret
    }

    fn error(&self) -> String {
        format!("{:#}", self.select(None, Reach::Running).unwrap_err())
    }
}

#[test]
fn each_source_overrides_the_next() {
    let mut home = Home::new();
    assert_eq!(home.selected(None, Reach::Running), None);
    let _server = home.run("running");
    assert_eq!(home.selected(None, Reach::Running).unwrap(), "running");
    assert_eq!(home.selected(None, Reach::Remembered), None);
    home.remember(&home.rendered("remembered"));
    assert_eq!(home.selected(None, Reach::Running).unwrap(), "remembered");
    assert_eq!(home.selected(None, Reach::Remembered).unwrap(), "remembered");
    home.sources.cluster_variable = Some(home.rendered("variable"));
    assert_eq!(home.selected(None, Reach::Running).unwrap(), "variable");
    assert_eq!(home.selected(None, Reach::Flag), None);
    assert_eq!(home.selected(Some(&home.rendered("flag")), Reach::Running).unwrap(), "flag");
}

#[test]
fn a_broken_source_is_an_error_and_not_skipped() {
    let mut home = Home::new();
    let _server = home.run("running");
    let gone = home.rendered("gone");
    home.remember(&gone);
    fs::remove_file(gone.join("secrets/cluster.secret")).unwrap();
    assert!(home.error().contains("the remembered secret"));
    fs::remove_dir_all(&gone).unwrap();
    assert!(home.error().contains("no longer exists"));
    fs::write(home.sources.remembered_file.as_ref().unwrap(), "{").unwrap();
    assert!(home.error().contains("meridian use --clear"));
    assert_eq!(home.selected(Some(&home.rendered("flag")), Reach::Running).unwrap(), "flag");
    home.sources.cluster_variable = Some(gone);
    assert!(home.error().starts_with(CLUSTER_VARIABLE));
}

#[test]
fn a_secret_goes_only_to_its_own_cluster() {
    let mut home = Home::new();
    let prod = home.rendered("prod");
    let other = home.rendered("other");
    let secret = Some(prod.join("secrets/cluster.secret"));
    assert_eq!(home.secret(&prod, DefaultSecret::Any), secret);
    assert_eq!(home.secret(&prod.join("cluster.json"), DefaultSecret::Any), None);
    home.remember(&prod);
    assert_eq!(home.secret(&other.join("../prod/cluster.json"), DefaultSecret::Any), secret);
    assert_eq!(home.secret(&prod.join("cluster.json"), DefaultSecret::SameSource), None);
    assert_eq!(home.secret(&prod, DefaultSecret::None), None);
    assert_eq!(home.secret(&other.join("cluster.json"), DefaultSecret::Any), None);

    home.sources.secret_variable = Some(other.join("secrets/cluster.secret"));
    assert_eq!(home.select(None, Reach::Running).unwrap().unwrap().location.secret, secret);
    home.sources.cluster_variable = Some(prod.clone());
    assert_eq!(home.secret(&prod, DefaultSecret::Any), home.sources.secret_variable);
    let drill = home.select(Some(&prod), Reach::Flag).unwrap().unwrap().location;
    assert_eq!(drill.secret, secret);
    assert_eq!(drill.ca, Some(prod.join("secrets/ca.crt")));
}

#[test]
fn a_copied_cluster_file_uses_the_authority_beside_it() {
    let home = Home::new();
    let host = home.rendered("host");
    fs::rename(host.join("secrets/ca.crt"), host.join("ca.crt")).unwrap();
    let mut location = Location::of(&host.join("cluster.json")).unwrap();
    location.complete_authority(None).unwrap();
    let has_bundle = std::env::var_os("AWS_CA_BUNDLE").is_some_and(|it| !it.is_empty());
    assert_eq!(location.ca, if has_bundle { None } else { Some(host.join("ca.crt")) });
}

#[test]
fn only_live_records_in_a_private_directory_count() {
    let home = Home::new();
    let directory = home.sources.running_directory.clone().unwrap();
    let _first = home.run("first");
    let record = fs::read_dir(&directory).unwrap().next().unwrap().unwrap().path();
    let stale = directory.join("killed.v1");
    fs::copy(record, &stale).unwrap();
    assert_eq!(home.selected(None, Reach::Running).unwrap(), "first");
    assert!(!stale.exists());

    let second = home.run("second");
    assert_eq!(home.error().matches("\n  meridian use ").count(), 2);
    drop(second);
    assert_eq!(home.selected(None, Reach::Running).unwrap(), "first");
    fs::set_permissions(&directory, fs::Permissions::from_mode(0o777)).unwrap();
    assert_eq!(home.selected(None, Reach::Running), None);
}

#[test]
fn what_is_not_a_cluster_gets_advice() {
    let home = Home::new();
    let topology = home.folder.path().join("topology.toml");
    fs::write(&topology, "name = 'prod'").unwrap();
    assert!(Location::of(&topology).unwrap_err().to_string().contains("deploy render"));
    let error = Location::of(home.folder.path()).unwrap_err().to_string();
    assert!(error.contains("has no cluster.json"), "{error}");
}

#[test]
fn the_first_format_of_the_remembered_file_is_read() {
    let home = Home::new();
    let file = home.folder.path().join("selection.json");
    fs::write(&file, r#"{"version":1,"cluster":"/p/cluster.json","ca":null,"secret":"/p/s"}"#)
        .unwrap();
    assert_eq!(remembered::read(&file).unwrap().unwrap().secret.unwrap(), Path::new("/p/s"));
}
