//! Authorizes a request for a backup whose original ARN is unknown, and which therefore has many ARNs.
//!
//! Tested below.

use std::collections::BTreeSet;

use meridian_access::Context;
use meridian_wire::arn::table_arn;
use meridian_wire::{ApiError, Operation};

use super::rights::Resource;
use super::{Check, Sender};
use crate::backend::Backend;
use crate::backups::backup_records::{self, FoundBackup, shortly_precedes};
use crate::request::context::RequestContext;

/// Finds a backup by an ARN for which the request is authorized, and checks the backup's other ARNs.
pub async fn find_permitted_backup(
    backend: &dyn Backend,
    context: &RequestContext,
    sender: Option<&Sender>,
    operation: Operation,
    arn: &str,
) -> Result<FoundBackup, ApiError> {
    let found = backup_records::find(backend, arn).await?;
    if let Some(sender) = sender.filter(|_| !found.is_label_exact) {
        let check = Check { region: &context.region, sender, now_ms: backend.now_ms() };
        check_aliases(&check, operation, &found.backup.table_name, &found.backup.label())?;
    }
    Ok(found)
}

/// Requires the permission under each label of the backup that a policy of the sender names, since any of them may be
/// the original one. If the policies name none, it is required under the listed label. It is also required
/// under one label for each prefix that the policies name and that the original label may have.
fn check_aliases(
    check: &Check<'_>,
    operation: Operation,
    table: &str,
    listed: &str,
) -> Result<(), ApiError> {
    let policies = check.sender.identity.policies.iter().flatten();
    let literals = policies.flat_map(|policy| policy.resource_literals());
    let named = BTreeSet::from_iter(literals.filter_map(|literal| literal.rsplit('/').next()));
    let complete = named.iter().copied().filter(|label| shortly_precedes(label, listed));
    let mut labels = Vec::from_iter(complete.map(str::to_owned));
    if labels.is_empty() {
        labels.push(listed.to_owned());
    }
    for prefix in named {
        if !labels.iter().any(|label| label.starts_with(prefix)) {
            labels.extend(alias_with_prefix(prefix, listed));
        }
    }
    labels.into_iter().try_for_each(|label| {
        let arn = format!("{}/backup/{label}", table_arn(check.region, table));
        check.decide(operation.name(), &Resource::Other(arn), Context::default(), None)
    })
}

/// The latest label of the backup that begins with `prefix`, if it has one.
fn alias_with_prefix(prefix: &str, listed: &str) -> Option<String> {
    let (time, suffix) = listed.split_once('-')?;
    let digits = prefix.split('-').next()?;
    let latest = format!("{digits:9<width$}", width = time.len());
    let label = format!("{}-{suffix}", latest.as_str().min(time));
    (label.starts_with(prefix) && shortly_precedes(&label, listed)).then_some(label)
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_access::{Identity, Policy, User};
    use serde_json::{Value, json};
    use std::sync::Arc;

    const LISTED: &str = "01770000100000-9e3779b1";
    const ORIGINAL: &str = "01770000099700-9e3779b1";

    fn statement(effect: &str, member: &str, label: &str) -> Value {
        let arn = format!("arn:aws:dynamodb:*:*:table/music/backup/{label}");
        json!({"Effect": effect, "Action": "dynamodb:*", member: arn})
    }

    fn is_permitted(statements: &[Value]) -> bool {
        let text = json!({"Version": "2012-10-17", "Statement": statements}).to_string();
        let policies = Some(vec![Arc::new(Policy::of_identity(&text).unwrap())]);
        let user = User::new("000000000000", "alice").unwrap();
        let sender = Sender {
            identity: Arc::new(Identity { user, policies }),
            access_key: String::new(),
            address: [127, 0, 0, 1].into(),
            is_encrypted: false,
        };
        let check = Check { region: "us", sender: &sender, now_ms: 0 };
        check_aliases(&check, Operation::DeleteBackup, "music", LISTED).is_ok()
    }

    #[test]
    fn a_policy_that_names_one_label_of_a_backup_holds_for_all() {
        let denies = |label| {
            !is_permitted(&[
                statement("Allow", "Resource", "*"),
                statement("Deny", "Resource", label),
            ])
        };
        for label in [LISTED, ORIGINAL] {
            assert!(denies(label), "{label}");
            assert!(!is_permitted(&[statement("Allow", "NotResource", label)]), "{label}");
            assert!(is_permitted(&[statement("Allow", "Resource", label)]), "{label}");
        }
        for prefix in ["01770000100*", "01770000099*", "01770000099700-*", "0177000004*"] {
            assert!(denies(prefix), "{prefix}");
        }
        for prefix in ["0177000003*", "01770000101*", "01770000099700-3*"] {
            assert!(!denies(prefix), "{prefix} matches no label of the backup");
        }
        assert!(!denies("01770000099700-3c6ef362"), "it is another backup");
    }
}
