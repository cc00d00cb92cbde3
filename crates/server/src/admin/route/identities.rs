//! The admin routes for managing identities.

use super::{Unroutable, invalid};
use meridian_admin::Body;
use meridian_admin::backend::IdentityCall;
use meridian_admin::types::{
    AddKeyRequest, HolderName, MemberRequest, PermissionsRequest, PutPolicyRequest,
};
use meridian_control::identities::{AdminPermission, Change, Holder, Kind};
use serde_json::Value;
use std::collections::BTreeSet;

/// The call of a path below `/admin`; `NotFound` for one that is about something else.
pub(super) fn call(path: &[&str], body: &Value) -> Result<IdentityCall, Unroutable> {
    let change = match *path {
        ["key", "add"] => {
            let owner = needed_holder(body)?;
            let AddKeyRequest { session, seconds, .. } = Body::from_json(body)?;
            return Ok(IdentityCall::AddKey { owner, session, seconds });
        }
        ["key", "reset"] => return Ok(IdentityCall::ResetKeys),
        ["key", id, verb] => of_key(id.to_owned(), verb)?,
        ["policy", name, verb] => of_policy(name.to_owned(), verb, body)?,
        ["group", group, verb @ ("join" | "leave")] => Change::Join {
            user: MemberRequest::from_json(body)?.user,
            group: group.to_owned(),
            is_member: verb == "join",
        },
        [kind, name, verb] => {
            let kind = Kind::from_name(kind).ok_or(Unroutable::NotFound)?;
            let holder = Holder { kind, name: name.to_owned() };
            match verb {
                "add" => Change::Add { holder, admin: permissions(body)? },
                "remove" => Change::Remove { holder },
                "rights" => Change::SetAdmin { holder, admin: permissions(body)? },
                _ => return Err(Unroutable::NotFound),
            }
        }
        _ => return Err(Unroutable::NotFound),
    };
    Ok(IdentityCall::Change(change))
}

fn of_key(id: String, verb: &str) -> Result<Change, Unroutable> {
    Ok(match verb {
        "on" | "off" => Change::SwitchKey { id, is_on: verb == "on" },
        "remove" => Change::RemoveKey { id },
        _ => return Err(Unroutable::NotFound),
    })
}

fn of_policy(name: String, verb: &str, body: &Value) -> Result<Change, Unroutable> {
    Ok(match verb {
        "put" => Change::PutPolicy {
            name,
            holder: holder(body)?,
            document: PutPolicyRequest::from_json(body)?.document,
        },
        "remove" => Change::RemovePolicy { name, holder: holder(body)? },
        "attach" | "detach" => Change::Attach {
            policy: name,
            holder: needed_holder(body)?,
            is_attached: verb == "attach",
        },
        _ => return Err(Unroutable::NotFound),
    })
}

/// The user, group or role that a body names, if it names one. It is decoded before the rest of a request, because
/// serde cannot name a wrongly typed field of a flattened struct.
fn holder(body: &Value) -> Result<Option<Holder>, Unroutable> {
    let HolderName { user, group, role } = Body::from_json(body)?;
    let mut named = None;
    for (kind, name) in [(Kind::User, user), (Kind::Group, group), (Kind::Role, role)] {
        if let Some(name) = name
            && named.replace(Holder { kind, name }).is_some()
        {
            return Err(invalid("only one of `user`, `group` and `role` may be given"));
        }
    }
    Ok(named)
}

fn needed_holder(body: &Value) -> Result<Holder, Unroutable> {
    holder(body)?.ok_or_else(|| invalid("`user`, `group` or `role` is required"))
}

fn permissions(body: &Value) -> Result<BTreeSet<AdminPermission>, Unroutable> {
    let given = PermissionsRequest::from_json(body)?.admin;
    let read = |name: &String| {
        AdminPermission::from_name(name).ok_or_else(|| {
            invalid(&format!("`admin` has {name}; it may have read, operate and identities"))
        })
    };
    given.iter().map(read).collect()
}
