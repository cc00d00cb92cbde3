//! `admin user`, `group`, `role`, `policy` and `key`: the identities that the cluster keeps.

pub(super) mod args;

use super::ask::Cluster;
use super::show;
use crate::output;
use anyhow::{Context, bail, ensure};
use args::{GroupCommand, HolderCommand, KeyCommand, Of, PolicyCommand, RoleCommand};
use meridian_admin::calls;
use meridian_admin::types::{
    AddKeyRequest, HolderName, MemberRequest, PermissionsRequest, PutPolicyRequest, StoredPolicy,
};
use meridian_drill::Shell;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;

pub(super) async fn holder(
    cluster: &Cluster,
    kind: &str,
    command: &HolderCommand,
) -> anyhow::Result<Value> {
    let permissions = |admin: &[String]| PermissionsRequest { admin: admin.to_vec() };
    let call = match command {
        HolderCommand::List => return section(cluster, &format!("{kind}s")).await,
        HolderCommand::Add { name, admin } => calls::add_holder(kind, name, &permissions(admin)),
        HolderCommand::Remove { name } => calls::remove_holder(kind, name),
        HolderCommand::Rights { name, admin } => {
            calls::set_holder_permissions(kind, name, &permissions(admin))
        }
    };
    cluster.change(&call.verbatim(), None).await
}

pub(super) async fn group(cluster: &Cluster, command: &GroupCommand) -> anyhow::Result<Value> {
    let call = match command {
        GroupCommand::Holder(command) => return holder(cluster, "group", command).await,
        GroupCommand::Join { group, user } => {
            calls::join_group(group, &MemberRequest { user: user.clone() })
        }
        GroupCommand::Leave { group, user } => {
            calls::leave_group(group, &MemberRequest { user: user.clone() })
        }
    };
    cluster.change(&call.verbatim(), None).await
}

/// One list of what the cluster keeps.
async fn section(cluster: &Cluster, name: &str) -> anyhow::Result<Value> {
    let all = cluster.first(&calls::identities().verbatim()).await?;
    Ok(json!({ name: all[name] }))
}

pub(super) async fn role(
    cluster: &Cluster,
    command: &RoleCommand,
    shell: &Shell,
) -> anyhow::Result<()> {
    match command {
        RoleCommand::Holder(command) => {
            let answer = holder(cluster, "role", command).await?;
            output::result(shell.output, &answer, show::text);
            Ok(())
        }
        RoleCommand::Issue { role, span, session } => {
            let owner = HolderName { role: Some(role.clone()), ..HolderName::default() };
            let body =
                AddKeyRequest { owner, session: session.clone(), seconds: Some(seconds(*span)?) };
            new_key(cluster, &body, shell).await
        }
    }
}

pub(super) async fn key(
    cluster: &Cluster,
    command: &KeyCommand,
    shell: &Shell,
) -> anyhow::Result<()> {
    let call = match command {
        KeyCommand::Add { user, span } => {
            let seconds = span.map(seconds).transpose()?;
            let owner = HolderName { user: Some(user.clone()), ..HolderName::default() };
            return new_key(cluster, &AddKeyRequest { owner, session: None, seconds }, shell).await;
        }
        KeyCommand::List => {
            output::result(shell.output, &section(cluster, "keys").await?, show::text);
            return Ok(());
        }
        KeyCommand::Reset { yes } => {
            ensure!(
                *yes,
                "nothing was changed: a reset permanently removes all access keys; repeat with --yes"
            );
            let answer = cluster.change(&calls::reset_keys().verbatim(), None).await?;
            output::result(shell.output, &answer, show::text);
            return Ok(());
        }
        KeyCommand::Off { id } => calls::disable_key(id),
        KeyCommand::On { id } => calls::enable_key(id),
        KeyCommand::Remove { id } => calls::remove_key(id),
    };
    let answer = cluster.change(&call.verbatim(), None).await?;
    output::result(shell.output, &answer, show::text);
    Ok(())
}

fn seconds(span: Duration) -> anyhow::Result<u64> {
    ensure!(span.subsec_nanos() == 0, "--for takes whole seconds");
    Ok(span.as_secs())
}

async fn new_key(cluster: &Cluster, body: &AddKeyRequest, shell: &Shell) -> anyhow::Result<()> {
    let made = cluster.change(&calls::add_key(body).verbatim(), None).await;
    let made =
        made.context("no secret can be shown; `admin key list` shows whether the key was created")?;
    output::result(shell.output, &made, |made: &Value| {
        format!("{}\n\nThe secret is shown only now.", show::text(made))
    });
    Ok(())
}

/// Whose policy a command is about.
fn holder_name(of: &Of) -> HolderName {
    HolderName { user: of.user.clone(), group: of.group.clone(), role: of.role.clone() }
}

pub(super) async fn policy(
    cluster: &Cluster,
    command: &PolicyCommand,
    shell: &Shell,
) -> anyhow::Result<()> {
    let call = match command {
        PolicyCommand::List => {
            let mut answer = section(cluster, "policies").await?;
            for policy in show::rows(&mut answer, "policies") {
                policy.as_object_mut().and_then(|fields| fields.remove("document"));
            }
            output::result(shell.output, &answer, show::text);
            return Ok(());
        }
        PolicyCommand::Show { name, of } => {
            let policies = cluster.first(&calls::identities()).await?.policies;
            let document = document(&policies, name, of)?;
            output::result(shell.output, &json!({ "policy": name, "document": document }), |_| {
                document.to_owned()
            });
            return Ok(());
        }
        PolicyCommand::Put { name, file, of } => calls::put_policy(
            name,
            &PutPolicyRequest { holder: holder_name(of), document: text(file)? },
        ),
        PolicyCommand::Attach { name, of } => calls::attach_policy(name, &holder_name(of)),
        PolicyCommand::Detach { name, of } => calls::detach_policy(name, &holder_name(of)),
        PolicyCommand::Remove { name, of } => calls::remove_policy(name, &holder_name(of)),
    };
    let answer = cluster.change(&call.verbatim(), None).await?;
    output::result(shell.output, &answer, show::text);
    Ok(())
}

fn text(file: &Path) -> anyhow::Result<String> {
    meridian_client::operator_file::read(file)
        .with_context(|| format!("cannot read {}", file.display()))
}

/// The document of a shared policy, or of an inline one of somebody.
fn document<'a>(policies: &'a [StoredPolicy], name: &str, of: &Of) -> anyhow::Result<&'a str> {
    let named = [("user", &of.user), ("group", &of.group), ("role", &of.role)];
    let owner = named.iter().find_map(|(kind, name)| Some(format!("{kind} {}", name.as_ref()?)));
    let is_it = |policy: &&StoredPolicy| {
        let is_owner = |owner: &String| policy.of.first() == Some(owner);
        policy.name == name
            && policy.inline == owner.is_some()
            && owner.as_ref().is_none_or(is_owner)
    };
    match policies.iter().find(is_it) {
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
        let answer = [
            policy("user a", false, "shared"),
            policy("user a", true, "of a"),
            policy("role a", true, "of role a"),
        ];
        let of = |user: Option<&str>, role: Option<&str>| Of {
            user: user.map(str::to_owned),
            group: None,
            role: role.map(str::to_owned),
        };
        assert_eq!(document(&answer, "p", &of(None, None)).unwrap(), "shared");
        assert_eq!(document(&answer, "p", &of(Some("a"), None)).unwrap(), "of a");
        assert_eq!(document(&answer, "p", &of(None, Some("a"))).unwrap(), "of role a");
        assert!(document(&answer, "p", &of(Some("b"), None)).is_err());
    }
}
