//! `admin user`, `group`, `role`, `policy` and `key`: manages the identities that the cluster stores.

pub(super) mod args;

use super::ask::Cluster;
use super::show;
use crate::output;
use anyhow::{Context, bail, ensure};
use args::{GroupCommand, HolderCommand, KeyCommand, PolicyCommand, PolicyHolderArgs, RoleCommand};
use meridian_access::DOCUMENT_BYTES_MAX;
use meridian_admin::calls;
use meridian_admin::client::CallError;
use meridian_admin::types::{
    AddKeyRequest, HolderName, MemberRequest, PermissionsRequest, PutPolicyRequest, StoredPolicy,
};
use meridian_client::operator_file;
use meridian_drill::GlobalOptions;
use meridian_drill::errln;
use serde_json::{Value, json};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

pub(super) async fn run_holder_command(
    cluster: &Cluster,
    kind: &str,
    command: &HolderCommand,
) -> anyhow::Result<Value> {
    let permissions = |admin: &[String]| PermissionsRequest { admin: admin.to_vec() };
    let call = match command {
        HolderCommand::List => return fetch_section(cluster, &format!("{kind}s")).await,
        HolderCommand::Add { name, admin } => calls::add_holder(kind, name, &permissions(admin)),
        HolderCommand::Remove { name } => calls::remove_holder(kind, name),
        HolderCommand::Rights { name, admin } => {
            calls::set_holder_permissions(kind, name, &permissions(admin))
        }
    };
    cluster.send_change(&call.verbatim(), None).await
}

pub(super) async fn run_group_command(
    cluster: &Cluster,
    command: &GroupCommand,
) -> anyhow::Result<Value> {
    let call = match command {
        GroupCommand::Holder(command) => {
            return run_holder_command(cluster, "group", command).await;
        }
        GroupCommand::Join { group, user } => {
            calls::join_group(group, &MemberRequest { user: user.clone() })
        }
        GroupCommand::Leave { group, user } => {
            calls::leave_group(group, &MemberRequest { user: user.clone() })
        }
    };
    cluster.send_change(&call.verbatim(), None).await
}

/// Fetches one list of the identities document, such as `users` or `keys`.
async fn fetch_section(cluster: &Cluster, name: &str) -> anyhow::Result<Value> {
    let all = cluster.read_any(&calls::identities().verbatim()).await?;
    Ok(json!({ name: all[name] }))
}

pub(super) async fn run_role_command(
    cluster: &Cluster,
    command: &RoleCommand,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    match command {
        RoleCommand::Holder(command) => {
            let response = run_holder_command(cluster, "role", command).await?;
            output::print_result(globals.output, &response, show::text);
            Ok(())
        }
        RoleCommand::Issue { role, span, session } => {
            let owner = HolderName { role: Some(role.clone()), ..HolderName::default() };
            let body =
                AddKeyRequest { owner, session: session.clone(), seconds: Some(seconds(*span)?) };
            new_key(cluster, &body, globals).await
        }
    }
}

pub(super) async fn run_key_command(
    cluster: &Cluster,
    command: &KeyCommand,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let call = match command {
        KeyCommand::Add { user, span } => {
            let seconds = span.map(seconds).transpose()?;
            let owner = HolderName { user: Some(user.clone()), ..HolderName::default() };
            new_key(cluster, &AddKeyRequest { owner, session: None, seconds }, globals).await?;
            warn_if_without_access(cluster, user).await;
            return Ok(());
        }
        KeyCommand::List => {
            output::print_result(
                globals.output,
                &fetch_section(cluster, "keys").await?,
                show::text,
            );
            return Ok(());
        }
        KeyCommand::Reset { yes } => {
            ensure!(
                *yes,
                "nothing was changed: a reset permanently removes all access keys; repeat with --yes"
            );
            let response = cluster.send_change(&calls::reset_keys().verbatim(), None).await?;
            output::print_result(globals.output, &response, show::text);
            return Ok(());
        }
        KeyCommand::Off { id } => calls::disable_key(id),
        KeyCommand::On { id } => calls::enable_key(id),
        KeyCommand::Remove { id } => calls::remove_key(id),
    };
    let response = cluster.send_change(&call.verbatim(), None).await?;
    output::print_result(globals.output, &response, show::text);
    Ok(())
}

fn seconds(span: Duration) -> anyhow::Result<u64> {
    ensure!(span.subsec_nanos() == 0, "--for takes whole seconds");
    Ok(span.as_secs())
}

async fn new_key(
    cluster: &Cluster,
    body: &AddKeyRequest,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let created = cluster.send_change(&calls::add_key(body).verbatim(), None).await;
    let created = created.map_err(explain_key_error)?;
    output::print_result(globals.output, &created, |created: &Value| {
        format!("{}\n\nThe secret is shown only now.", show::text(created))
    });
    Ok(())
}

/// Adds advice to the error of a request for a key, unless the key was certainly not created.
pub fn explain_key_error(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref() {
        Some(CallError::Refused { status: ..500, .. } | CallError::Unreachable { .. }) => error,
        _ => error.context(
            "no secret can be shown; `meridian admin key list` shows whether the key was created",
        ),
    }
}

async fn warn_if_without_access(cluster: &Cluster, name: &str) {
    let Ok(identities) = cluster.read_any(&calls::identities()).await else { return };
    let Some(user) = identities.users.iter().find(|it| it.name == name) else { return };
    let grants = [&user.policies, &user.inline_policies, &user.admin];
    if grants.into_iter().chain(&user.groups).all(Vec::is_empty) {
        errln!(
            "warning: user {name} has no policy, so this key can use only tables whose resource policies\n\
             name it. `meridian key create NAME --tables TABLE` creates a user, a policy and a key at once."
        );
    }
}

/// The user, group or role that a policy command names.
fn holder_name(holder: &PolicyHolderArgs) -> HolderName {
    HolderName { user: holder.user.clone(), group: holder.group.clone(), role: holder.role.clone() }
}

pub(super) async fn run_policy_command(
    cluster: &Cluster,
    command: &PolicyCommand,
    globals: &GlobalOptions,
) -> anyhow::Result<()> {
    let call = match command {
        PolicyCommand::List => {
            let mut response = fetch_section(cluster, "policies").await?;
            for policy in show::rows(&mut response, "policies") {
                policy.as_object_mut().and_then(|fields| fields.remove("document"));
            }
            output::print_result(globals.output, &response, show::text);
            return Ok(());
        }
        PolicyCommand::Show { name, holder } => {
            let policies = cluster.read_any(&calls::identities()).await?.policies;
            let document = find_policy_document(&policies, name, holder)?;
            output::print_result(
                globals.output,
                &json!({ "policy": name, "document": document }),
                |_| document.to_owned(),
            );
            return Ok(());
        }
        PolicyCommand::Put { name, file, holder } => calls::put_policy(
            name,
            &PutPolicyRequest {
                holder: holder_name(holder),
                document: read_policy(file)
                    .with_context(|| format!("cannot read the policy {}", file.display()))?,
            },
        ),
        PolicyCommand::Attach { name, holder } => calls::attach_policy(name, &holder_name(holder)),
        PolicyCommand::Detach { name, holder } => calls::detach_policy(name, &holder_name(holder)),
        PolicyCommand::Remove { name, holder } => calls::remove_policy(name, &holder_name(holder)),
    };
    let response = cluster.send_change(&call.verbatim(), None).await?;
    output::print_result(globals.output, &response, show::text);
    Ok(())
}

/// The limit applies to the decoded text, which is shorter than a file with UTF-16 or CRLF.
fn read_policy(file: &Path) -> io::Result<String> {
    match operator_file::read(file) {
        Ok(text) if text.len() <= DOCUMENT_BYTES_MAX => Ok(text),
        Err(error) if error.kind() != ErrorKind::FileTooLarge => Err(error),
        Ok(_) | Err(_) => Err(operator_file::too_large_error(DOCUMENT_BYTES_MAX as u64)),
    }
}

/// Finds the document of a shared policy, or of the inline policy of a user, group or role.
fn find_policy_document<'a>(
    policies: &'a [StoredPolicy],
    name: &str,
    holder: &PolicyHolderArgs,
) -> anyhow::Result<&'a str> {
    let named = [("user", &holder.user), ("group", &holder.group), ("role", &holder.role)];
    let owner = named.iter().find_map(|(kind, name)| Some(format!("{kind} {}", name.as_ref()?)));
    let is_match = |policy: &&StoredPolicy| {
        let is_owner = |owner: &String| policy.of.first() == Some(owner);
        policy.name == name
            && policy.inline == owner.is_some()
            && owner.as_ref().is_none_or(is_owner)
    };
    match policies.iter().find(is_match) {
        Some(policy) => Ok(&policy.document),
        None => bail!("there is no such policy {name}; see `meridian admin policy list`"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_is_found_by_its_name_and_owner() {
        let policy = |of: &str, inline: bool, document: &str| StoredPolicy {
            name: "p".into(),
            of: vec![of.into()],
            inline,
            document: document.into(),
        };
        let response = [
            policy("user a", false, "shared"),
            policy("user a", true, "of a"),
            policy("role a", true, "of role a"),
        ];
        let of = |user: Option<&str>, role: Option<&str>| PolicyHolderArgs {
            user: user.map(str::to_owned),
            group: None,
            role: role.map(str::to_owned),
        };
        assert_eq!(find_policy_document(&response, "p", &of(None, None)).unwrap(), "shared");
        assert_eq!(find_policy_document(&response, "p", &of(Some("a"), None)).unwrap(), "of a");
        assert_eq!(
            find_policy_document(&response, "p", &of(None, Some("a"))).unwrap(),
            "of role a"
        );
        assert!(find_policy_document(&response, "p", &of(Some("b"), None)).is_err());
    }

    #[test]
    fn a_policy_over_the_limit_is_not_sent() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("policy.json");
        std::fs::write(&file, "\r\n".repeat(DOCUMENT_BYTES_MAX)).unwrap();
        assert_eq!(read_policy(&file).unwrap().len(), DOCUMENT_BYTES_MAX);
        for bytes in [DOCUMENT_BYTES_MAX + 1, 5 << 20] {
            std::fs::write(&file, " ".repeat(bytes)).unwrap();
            let error = read_policy(&file).unwrap_err().to_string();
            assert_eq!(error, "it is larger than the limit of 20 KiB");
        }
    }

    #[test]
    fn a_policy_is_read_or_refused_however_it_was_saved() {
        let text = r#"{
  "Version": "2012-10-17",
  "Statement": {
    "Effect": "Deny",
    "Action": "dynamodb:*",
    "Resource": "*",
    "Condition": {"ForAnyValue:StringEquals": {"dynamodb:LeadingKeys": "Zürich"}}
  }
}
"#;
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("policy.json");
        for bytes in operator_file::saved_forms::accepted(text) {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(read_policy(&file).unwrap(), text);
        }
        for (bytes, cause) in operator_file::saved_forms::refused(text) {
            std::fs::write(&file, bytes).unwrap();
            let error = read_policy(&file).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
