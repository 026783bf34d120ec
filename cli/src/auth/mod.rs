//! `auth`: switches authentication on and off, and gives out tokens. Its modules have `user`, `role`, and the policy as
//! a file.

mod changes;
pub(crate) mod file;
mod keys;
pub(crate) mod roles;
pub(crate) mod users;

use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::output::{Output, Table};
use quorate::auth::{Auth, AuthStatus, Policy, ROOT, User};
use serde_json::json;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Action {
    /// Show whether authentication is on, and as which user the group knows this command
    Status,
    /// Switch authentication on: from then on, each client may do only what its roles allow
    Enable {
        /// Switch it on although no user with the role root is known to be able to log in
        #[arg(long)]
        force: bool,
    },
    /// Switch authentication off. Users and roles stay, and all tokens end
    Disable,
    /// Print a new token for --token-file. Needs --user and its password
    Token,
    /// Print all users, roles and issuers as TOML, or as JSON, without passwords
    Export,
    /// Replace all users, roles and issuers by those of a file, in one step
    Apply(file::Apply),
    /// Replace the keys of one issuer, if they have changed. Run it every minute to keep them
    /// current
    Keys(keys::Args),
}

pub(crate) async fn run(
    action: Action,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let connect = async || connection.connect().await.map(|client| client.auth());
    match action {
        Action::Status => print_status(&connect().await?.status().await?, out),
        Action::Enable { force } => enable(&connect().await?, force, connection, out).await,
        Action::Disable => {
            connect().await?.disable().await?;
            let text = "authentication is off: every client may do everything";
            out.either(text, &json!({ "is_enabled": false }))
        }
        Action::Token => {
            let token = connect().await?.token().await?;
            out.either(&token, &json!({ "token": token }))
        }
        Action::Keys(args) => keys::run(args, connection, out).await,
        Action::Export => file::export(&connect().await?.policy().await?, out),
        Action::Apply(args) => file::apply(args, connection, out).await,
    }
}

fn print_status(status: &AuthStatus, out: Output) -> Result<(), Failure> {
    if out.is_json() {
        return out.json(&json!(status));
    }
    let caller = match &status.user {
        Some(user) => format!("user {user}"),
        None if status.is_member => "a member, which may do everything".to_owned(),
        None => "no user".to_owned(),
    };
    let mut table = Table::default();
    table.row(["authentication", if status.is_enabled { "on" } else { "off" }]);
    table.row(["known as", &caller]);
    table.row(["policy revision", &status.revision.to_string()]);
    table.print(out)
}

async fn enable(
    auth: &Auth,
    force: bool,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let (status, policy) = (auth.status().await?, auth.policy().await?);
    let has_tls = connection.has_tls();
    // Without the user root and its role the group refuses, and says which of the two is missing.
    let has_root = policy.users.iter().any(|it| it.name == ROOT && is_root(it));
    if has_root && !force && !status.is_enabled && !root_can_log_in(&policy, &status, has_tls) {
        let text = "authentication stays off, because no user with the role root could log in \
                    afterwards: run `quorate user passwd root` first. If you have a certificate with \
                    the common name root, or that of a member, use it for this command, or add --force";
        return Err(Failure::new(Exit::Refused, text));
    }
    auth.enable().await?;
    if !has_tls {
        out.note(
            "warning: this connection has no TLS. Passwords cross the network unencrypted, and any \
             caller can pose as a member and do everything: give the members certificates",
        );
    }
    out.either("authentication is on", &json!({ "is_enabled": true }))
}

fn root_can_log_in(policy: &Policy, caller: &AuthStatus, has_tls: bool) -> bool {
    let can_log_in = |user: &User| {
        user.has_password
            || !user.subjects.is_empty()
            || (has_tls && !user.certificate_names.is_empty())
            || caller.user.as_ref() == Some(&user.name)
    };
    caller.is_member || policy.users.iter().any(|user| is_root(user) && can_log_in(user))
}

fn is_root(user: &User) -> bool {
    user.roles.iter().any(|role| role == ROOT)
}

/// A cell with several values, or a dash.
fn listed(all: impl IntoIterator<Item = impl ToString>) -> String {
    let all: Vec<_> = all.into_iter().map(|it| it.to_string()).collect();
    if all.is_empty() { "-".to_owned() } else { all.join(", ") }
}
