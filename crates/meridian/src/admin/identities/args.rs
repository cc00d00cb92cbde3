//! The command line of `meridian admin user`, `group`, `role`, `policy` and `key`.

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use meridian_control::identities::AdminPermission;
use meridian_drill::cli::durations::parse_duration;
use std::path::PathBuf;
use std::time::Duration;

/// What users, groups and roles have in common.
#[derive(Debug, Subcommand)]
pub enum HolderCommand {
    /// Create a user, group or role. It has no access until it has a policy.
    Add {
        name: String,
        /// Its permissions for `meridian admin`.
        #[arg(long, value_name = "RIGHTS", value_delimiter = ',', value_parser = permission_parser())]
        admin: Vec<String>,
    },
    /// List the users, groups or roles.
    List,
    /// Remove a user, group or role, with its access keys.
    Remove { name: String },
    /// Set the permissions for `meridian admin`; naming none removes them all.
    Rights {
        name: String,
        #[arg(value_name = "RIGHTS", value_delimiter = ',', value_parser = permission_parser())]
        admin: Vec<String>,
    },
}

/// Parses a permission on the admin listener. Replaces `read` by its stored name, which nodes of every release accept.
fn permission_parser() -> impl TypedValueParser<Value = String> {
    let permissions = [
        PossibleValue::new("read")
            .alias("look")
            .help("Read the cluster's status; listed under its old name, look"),
        PossibleValue::new("operate").help("Change nodes, regions and tables, and read items"),
        PossibleValue::new("identities").help("Change users, groups, roles, policies and keys"),
    ];
    PossibleValuesParser::new(permissions).map(|name: String| {
        AdminPermission::from_name(&name).map_or(name, |permission| permission.name().to_owned())
    })
}

/// Groups, whose users inherit their policies and permissions.
#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    #[command(flatten)]
    Holder(HolderCommand),
    /// Add a user to a group.
    Join { group: String, user: String },
    /// Remove a user from a group.
    Leave { group: String, user: String },
}

/// Roles, for temporary access keys.
#[derive(Debug, Subcommand)]
pub enum RoleCommand {
    #[command(flatten)]
    Holder(HolderCommand),
    /// Issue a temporary access key with the role's permissions.
    Issue {
        role: String,
        /// How long the key is valid; at most a week.
        #[arg(long = "for", value_name = "SPAN", default_value = "1h", value_parser = parse_duration)]
        span: Duration,
        /// The session name, used in denials and conditions; by default the id of the key.
        #[arg(long, value_name = "NAME")]
        session: Option<String>,
    },
}

/// Access keys.
#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Create an access key for a user. Its secret is shown only once.
    Add {
        user: String,
        /// Create a temporary key that expires after this time; at most a week.
        #[arg(long = "for", value_name = "SPAN", value_parser = parse_duration)]
        span: Option<Duration>,
    },
    /// List the access keys, without their secrets.
    List,
    /// Deactivate a key: requests signed with it are rejected.
    Off { id: String },
    /// Reactivate a key.
    On { id: String },
    /// Remove a key permanently.
    Remove { id: String },
    /// Remove all keys after the loss of the cluster secret that encrypts them, so that new ones can be created.
    Reset {
        /// Confirm that no node can decrypt the keys, and that the former secret is lost.
        #[arg(long)]
        yes: bool,
    },
}

/// Policies, in the JSON language of IAM.
#[derive(Debug, Subcommand)]
pub enum PolicyCommand {
    /// Store or replace a policy: a shared one, or an inline one of a user, group or role.
    Put {
        name: String,
        /// The file of the document.
        file: PathBuf,
        #[command(flatten)]
        holder: PolicyHolderArgs,
    },
    /// List all policies and who has them.
    List,
    /// Print the document of a policy.
    Show {
        name: String,
        #[command(flatten)]
        holder: PolicyHolderArgs,
    },
    /// Attach a shared policy to a user, group or role.
    Attach {
        name: String,
        #[command(flatten)]
        holder: PolicyHolderArgs,
    },
    /// Detach a shared policy.
    Detach {
        name: String,
        #[command(flatten)]
        holder: PolicyHolderArgs,
    },
    /// Remove a policy that nobody has attached, or an inline one.
    Remove {
        name: String,
        #[command(flatten)]
        holder: PolicyHolderArgs,
    },
}

/// Whose policy.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub struct PolicyHolderArgs {
    #[arg(long)]
    pub user: Option<String>,
    #[arg(long)]
    pub group: Option<String>,
    #[arg(long)]
    pub role: Option<String>,
}
