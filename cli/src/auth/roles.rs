//! `role`: adds, shows, changes and removes roles.

use super::listed;
use crate::connection::Connection;
use crate::failure::Failure;
use crate::output::{Output, Table};
use quorate::ErrorKind;
use quorate::auth::{AccessRole, Auth, BadPermission, Permission, ROOT};
use serde_json::json;

const PERMISSIONS: &str = "Permissions:
  read|write|read-write  key KEY | prefix PREFIX | range START END | from START | all
  lock|election|observe|register|discover|shards|route|job  NAME [within PREFIX]
  semaphore|rw-lock|barrier|counter|ids|worker-id|queue  NAME [within PREFIX]
  monitor | operate | backup
In a key or a name, %20 is a space and %25 a percent sign.";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Action {
    /// Add a role that allows nothing yet
    Add(One),
    /// Remove a role, and take it from all users
    #[command(alias = "delete")]
    Remove(One),
    /// List all roles with their permissions
    List,
    /// Show the permissions of a role. Every user may see its own roles
    #[command(alias = "get")]
    Show(One),
    /// Add a permission to a role. It replaces the role's permission for exactly the same keys
    #[command(after_help = PERMISSIONS)]
    Grant(WithPermission),
    /// Take a permission from a role
    #[command(after_help = PERMISSIONS)]
    Revoke(WithPermission),
}

#[derive(Debug, clap::Args)]
pub(crate) struct One {
    /// The name of the role
    name: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct WithPermission {
    /// The name of the role
    role: String,
    /// The words of one permission, such as: read-write prefix billing/
    #[arg(required = true)]
    permission: Vec<String>,
}

impl WithPermission {
    fn parse(self) -> Result<(String, Permission), Failure> {
        // Without this check, `range a "$UNSET" c` would be read as another permission.
        if self.permission.iter().any(|word| word.trim().is_empty()) {
            return Err(Failure::usage(
                "a word of the permission is empty: for all keys write `read all`, `write all` or `read-write all`",
            ));
        }
        let parsed = self.permission.join(" ").parse();
        Ok((self.role, parsed.map_err(|error: BadPermission| Failure::usage(error.to_string()))?))
    }
}

pub(crate) async fn run(
    action: Action,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let connect = async || connection.connect().await.map(|client| client.auth());
    match action {
        Action::Add(One { name }) => {
            connect().await?.add_role(AccessRole::new(&name)).await?;
            out.either(format!("role {name} is added"), &json!({ "added": name }))
        }
        Action::Remove(One { name }) => {
            connect().await?.remove_role(&name).await?;
            out.either(format!("role {name} is removed"), &json!({ "removed": name }))
        }
        Action::List => {
            let roles = connect().await?.policy().await?.roles;
            if out.is_json() { out.json(&json!({ "roles": roles })) } else { print(&roles, out) }
        }
        Action::Show(One { name }) => {
            let role = match connect().await?.role(&name).await {
                // The role root need not be in the policy.
                Err(error) if name == ROOT && error.kind() == ErrorKind::NotFound => {
                    AccessRole::new(ROOT)
                }
                role => role?,
            };
            if out.is_json() { out.json(&json!(role)) } else { print(&[role], out) }
        }
        Action::Grant(args) => {
            let (role, permission) = args.parse()?;
            let auth = connect().await?;
            let replaced = held(&auth, &role, &permission).await?.filter(|it| *it != permission);
            auth.grant(&role, permission.clone()).await?;
            let instead = replaced.as_ref().map(|it| format!(" instead of `{it}`"));
            let text = format!("role {role} has `{permission}`{}", instead.unwrap_or_default());
            out.either(text, &json!({ "role": role, "granted": permission, "replaced": replaced }))
        }
        Action::Revoke(args) => {
            let (role, permission) = args.parse()?;
            let auth = connect().await?;
            let revoked = held(&auth, &role, &permission).await?.unwrap_or(permission);
            auth.revoke(&role, revoked.clone()).await?;
            let text = format!("role {role} no longer has `{revoked}`");
            out.either(text, &json!({ "role": role, "revoked": revoked }))
        }
    }
}

/// The role's permission for the same range of keys. A grant replaces it and a revocation removes it, whatever its
/// access, so the output names it.
async fn held(auth: &Auth, role: &str, like: &Permission) -> Result<Option<Permission>, Failure> {
    let Permission::Keys { range: keys, .. } = like else { return Ok(None) };
    let all = auth.role(role).await?.permissions;
    Ok(all.into_iter().find(|it| matches!(it, Permission::Keys { range, .. } if range == keys)))
}

fn print(roles: &[AccessRole], out: Output) -> Result<(), Failure> {
    let mut table = Table::new(&["NAME", "PERMISSIONS"]);
    for AccessRole { name, permissions, .. } in roles {
        table.row([name, &if name == ROOT { "everything".into() } else { listed(permissions) }]);
    }
    table.print(out)
}
