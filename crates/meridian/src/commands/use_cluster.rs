//! `meridian use`: remembers, shows or forgets the cluster of later commands. It contacts no server.
//!
//! Tested by `tests/operations/cluster/test_selection.py`.

use crate::output;
use crate::selection::location::{CLUSTER_FILE, Location};
use crate::selection::{
    self, DefaultSecret, Origin, Reach, Request, Selection, Sources, remembered,
};
use anyhow::{Context, anyhow, ensure};
use clap::Args;
use meridian_client::Secret;
use meridian_client::cluster_file::Cluster;
use meridian_drill::cluster::process::CLUSTER_VARIABLE;
use meridian_drill::{GlobalOptions, errln};
use serde_json::json;
use std::path::{Path, PathBuf};

/// Arguments of `use`.
#[derive(Debug, Args)]
pub struct UseArgs {
    /// A directory that `deploy render` wrote, the data directory of `playground` or `dev`, or a cluster file. Without
    /// it, the current selection is shown.
    #[arg(value_name = "DIR", conflicts_with = "clear")]
    path: Option<PathBuf>,
    /// Remember this file as the cluster secret [default: secrets/cluster.secret in the directory].
    #[arg(long, value_name = "FILE", conflicts_with = "clear")]
    cluster_secret_file: Option<PathBuf>,
    /// Forget the remembered cluster.
    #[arg(long)]
    clear: bool,
}

/// `ca` is the value of `--ca`.
pub fn run(args: &UseArgs, globals: &GlobalOptions, ca: Option<&Path>) -> anyhow::Result<()> {
    let sources = Sources::from_environment();
    let file = || {
        let advice = "set HOME or XDG_CONFIG_HOME, and unset MERIDIAN_EXPLICIT_CLUSTER";
        let file = sources.remembered_file.as_deref();
        file.with_context(|| format!("there is no configuration directory; {advice}"))
    };
    if args.clear {
        remembered::clear(file()?)?;
        output::print_result(globals.output, &json!({"cluster": null}), |_| {
            "No cluster is remembered now.".to_owned()
        });
        return Ok(());
    }
    let Some(path) = args.path.as_deref().or(globals.cluster.as_deref()) else {
        ensure!(
            args.cluster_secret_file.is_none() && ca.is_none(),
            "name the cluster that the file belongs to, as in `meridian use prod/ --ca FILE`"
        );
        return show(&sources, globals);
    };
    let location = locate(path, args.cluster_secret_file.as_deref(), ca)?;
    remembered::write(file()?, &location)?;
    if sources.cluster_variable.is_some() {
        errln!("warning: {CLUSTER_VARIABLE} is set, and takes precedence until you unset it");
    }
    let next = "Commands now act on this cluster. Next: meridian status";
    print(&Selection { location, origin: Origin::Remembered }, next, globals)
}

/// Finds and validates the files to remember.
fn locate(path: &Path, secret: Option<&Path>, ca: Option<&Path>) -> anyhow::Result<Location> {
    let is_usual_file = path.is_file() && path.ends_with(CLUSTER_FILE);
    let mut location = if is_usual_file {
        Location::of(&std::path::absolute(path)?.with_file_name(""))?
    } else {
        Location::of(path)?
    };
    Cluster::read(&location.cluster)?;
    location.complete_authority(ca)?;
    location.secret = secret.map(Path::to_owned).or(location.secret);
    if let Some(file) = &location.secret {
        Secret::read(file)
            .map_err(|error| anyhow!("the cluster secret {} {error}", file.display()))?;
    }
    location.pinned()
}

fn show(sources: &Sources, globals: &GlobalOptions) -> anyhow::Result<()> {
    let request =
        Request { cluster: None, ca: None, reach: Reach::Running, secret: DefaultSecret::Any };
    let Some(selected) = sources.select(&request)? else {
        output::print_result(globals.output, &json!({"cluster": null}), |_| {
            "No cluster is selected. Run `meridian use DIR`, or start `meridian playground`."
                .to_owned()
        });
        return Ok(());
    };
    let mut others = sources.running();
    others
        .retain(|server| !selected.location.is_same_cluster(&server.directory.join(CLUSTER_FILE)));
    if others.is_empty() {
        return print(&selected, "", globals);
    }
    print(&selected, &format!("Also running:{}", selection::use_commands(&others)), globals)
}

fn print(selected: &Selection, ending: &str, globals: &GlobalOptions) -> anyhow::Result<()> {
    let Location { cluster: file, ca, secret } = &selected.location;
    let cluster = Cluster::read(file)?;
    let regions = Vec::from_iter(cluster.regions.iter().map(|region| region.name.as_str()));
    let source = match selected.origin {
        Origin::Flag => "flag",
        Origin::Variable => "variable",
        Origin::Remembered => "use",
        Origin::Running(_) => "running",
    };
    let text = |path: &PathBuf| path.display().to_string();
    let ca = ca.as_ref().map(text);
    let secret = secret.as_ref().map(text);
    let value = json!({
        "cluster": text(file),
        "source": source,
        "endpoint": cluster.router,
        "regions": regions,
        "ca": ca,
        "cluster_secret_file": secret,
    });
    output::print_result(globals.output, &value, |_| {
        format!(
            "{selected}\n  endpoint   {}\n  regions    {}\n  authority  {}\n  secret     {}\n{ending}",
            cluster.router,
            regions.join(", "),
            ca.as_deref().unwrap_or("none"),
            secret.as_deref().unwrap_or("none"),
        )
    });
    Ok(())
}
