//! `meridian key create`: creates a user, its policy and an access key for some tables.
//!
//! Tested by `tests/operations/security/test_protect.py`.

use crate::admin::ask::Cluster;
use crate::admin::identities::explain_key_error;
use crate::admin::{ConnectionArgs, Members};
use crate::output::shell_word;
use crate::terminal::{ChangeArgs, Page, Tone};
use anyhow::Context;
use meridian_admin::calls;
use meridian_admin::protection::keys::{self, KeyPlan, POLICY_NAME};
use meridian_admin::types::{
    AddKeyRequest, HolderName, NewKey, PermissionsRequest, ProtectionsQuery, PutPolicyRequest,
};
use meridian_client::{cluster_file, readable};
use meridian_control::table_selector::matches;
use meridian_drill::GlobalOptions;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;

#[derive(Debug, clap::Args)]
pub struct KeyArgs {
    #[command(subcommand)]
    command: KeyCommand,
    #[command(flatten)]
    pub connection: ConnectionArgs,
}

#[derive(Debug, clap::Subcommand)]
enum KeyCommand {
    /// Create an access key that can use some tables in every region, and nothing else.
    Create(CreateArgs),
}

#[derive(Debug, clap::Args)]
struct CreateArgs {
    /// Name of the user that is created for the key, such as that of the application.
    name: String,
    /// The tables that the key can use. A name may end with `*`, which also covers future tables.
    #[arg(long, required = true, value_name = "TABLE,...", value_delimiter = ',')]
    tables: Vec<String>,
    /// Also allow every other DynamoDB action on these tables, such as creating and deleting them. A drill needs this
    /// with `--tables '*'`.
    #[arg(long)]
    manage_tables: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

pub(super) async fn run(
    args: &KeyArgs,
    globals: &GlobalOptions,
    ca: Option<&Path>,
) -> anyhow::Result<()> {
    let KeyCommand::Create(CreateArgs { name, tables, manage_tables, change }) = &args.command;
    let policy =
        if *manage_tables { keys::management_policy(tables)? } else { keys::policy(tables)? };
    let cluster = Cluster::connect(&args.connection, globals, Members::Confidential).await?;
    let plan = KeyPlan::new(&cluster.read_any(&calls::identities()).await?, name, &policy)?;
    let warnings = warnings(&cluster, if *manage_tables { &[] } else { tables.as_slice() }).await;
    let is_all = tables.iter().any(|pattern| pattern == "*");
    let listed = if is_all { "every table".to_owned() } else { readable::short_list(tables, 10) };
    let access = if *manage_tables {
        format!("create, use, change and delete {listed}")
    } else {
        format!("describe {listed} and use their items, indexes and streams")
    };
    let mut page = Page::about(cluster.name());
    page.blank().paragraph(Tone::Strong, "", "Plan:");
    match plan {
        KeyPlan::NewUser => page
            .item(&format!(
                "Create the user {name}, who can {access} in every region"
            ))
            .item("Create an access key for that user"),
        KeyPlan::FurtherKey { keys } => page.item(&format!(
            "Create an access key for the user {name}, who already has exactly this access and keeps {}",
            readable::plural(keys, "other key")
        )),
    };
    for warning in &warnings {
        page.blank().verdict(Tone::Warning, warning);
    }
    let mut document = json!({
        "cluster": cluster.name(),
        "user": name,
        "is_new_user": plan == KeyPlan::NewUser,
        "policy": policy,
        "warnings": warnings,
    });
    let question = format!("Create a key for {name}?");
    if !change.approve(globals.output, page, document.clone(), &question).await? {
        return Ok(());
    }
    let key = create(&cluster, plan, name, &policy).await?;
    let mut page = Page::default();
    page.text("The secret is shown only now. To use the key, paste these lines:").blank();
    for line in exports(&key, globals.cluster.as_deref(), ca) {
        page.command(&line);
    }
    let verb = if *manage_tables { "use and manage" } else { "use" };
    page.blank().verdict(
        Tone::Good,
        &format!("The key {} of {name} can {verb} {listed}.", key.access_key_id),
    );
    document["access_key_id"] = json!(key.access_key_id);
    document["secret_access_key"] = json!(key.secret_access_key);
    page.print(globals.output, &document);
    Ok(())
}

async fn create(
    cluster: &Cluster,
    plan: KeyPlan,
    name: &str,
    policy: &Value,
) -> anyhow::Result<NewKey> {
    let owner = HolderName { user: Some(name.to_owned()), ..HolderName::default() };
    if plan == KeyPlan::NewUser {
        // This fails if the user exists after all, so the policy never goes to another's user.
        cluster
            .send_change(&calls::add_holder("user", name, &PermissionsRequest::default()), None)
            .await?;
        let request = PutPolicyRequest { holder: owner.clone(), document: policy.to_string() };
        let stored = cluster.send_change(&calls::put_policy(POLICY_NAME, &request), None).await;
        stored.with_context(|| {
            format!("user {name} has no key, and may have no policy; run `meridian admin user remove {name}`")
        })?;
    }
    let request = AddKeyRequest { owner, session: None, seconds: None };
    cluster.send_change(&calls::add_key(&request), None).await.map_err(explain_key_error)
}

/// Every node is asked, because each has its own setting. Each of `patterns` should match a table.
async fn warnings(cluster: &Cluster, patterns: &[String]) -> Vec<String> {
    let mut open = BTreeSet::new();
    let mut silent = 0;
    let mut unmatched = Vec::from_iter(patterns);
    for (_, response) in
        cluster.query_each_node(&calls::protections(&ProtectionsQuery::default())).await
    {
        let Some(response) = response else {
            silent += 1;
            continue;
        };
        unmatched.retain(|pattern| !response.tables.iter().any(|it| matches(pattern, &it.name)));
        if !response.requires_keys {
            open.insert(response.region);
        }
    }
    let mut warnings = Vec::new();
    if !open.is_empty() {
        warnings.push(format!(
            "Access keys are not enforced in {}, so anybody who reaches the nodes there can use every table. Set \
             `require_access_keys = true` on them, or start a playground with --require-access-keys.",
            readable::list(&Vec::from_iter(open))
        ));
    }
    if silent > 0 {
        let nodes = readable::plural(silent, "node");
        warnings.push(format!("{nodes} did not say whether access keys are enforced."));
    } else if !unmatched.is_empty() {
        warnings.push(format!(
            "No table matches {} yet, and the key cannot create tables without --manage-tables.",
            readable::list(&unmatched)
        ));
    }
    warnings
}

/// The variables of the AWS CLI and SDKs. Without a cluster file, the endpoint is unknown.
fn exports(key: &NewKey, file: Option<&Path>, ca: Option<&Path>) -> Vec<String> {
    let mut lines = vec![
        format!("export AWS_ACCESS_KEY_ID={}", key.access_key_id),
        format!("export AWS_SECRET_ACCESS_KEY={}", key.secret_access_key),
    ];
    if let Some(path) = ca.and_then(|it| std::path::absolute(it).ok()) {
        lines.push(format!("export AWS_CA_BUNDLE={}", shell_word(&path.to_string_lossy())));
    }
    let Some(file) = file.filter(|it| it.is_file()) else { return lines };
    let Ok(cluster) = cluster_file::Cluster::read(file) else { return lines };
    let Some(region) = cluster.regions.first() else { return lines };
    lines.push(format!("export AWS_REGION={0} AWS_DEFAULT_REGION={0}", shell_word(&region.name)));
    let mut urls = std::iter::once(&cluster.router).chain(&region.endpoints);
    if let Some(url) = urls.find(|url| !url.is_empty()) {
        for service in ["DYNAMODB", "DYNAMODB_STREAMS"] {
            lines.push(format!("export AWS_ENDPOINT_URL_{service}={}", shell_word(url)));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exports_name_an_authority_that_no_cluster_file_names() {
        let key = NewKey {
            access_key_id: "id".to_owned(),
            secret_access_key: "secret".to_owned(),
            owner: HolderName::default(),
            session_token: None,
            ends: None,
        };
        let lines = exports(&key, None, Some(Path::new("/play/tls/ca.crt")));
        assert_eq!(lines[2], "export AWS_CA_BUNDLE=/play/tls/ca.crt");
    }
}
