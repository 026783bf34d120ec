//! `user`: adds, shows, changes and removes users.

use super::{is_root, listed};
use crate::connection::Connection;
use crate::failure::Failure;
use crate::input;
use crate::output::{Output, Table};
use crate::paths::file;
use quorate::auth::{Auth, User};
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Action {
    /// Add a user. The terminal asks for its password, unless a flag says otherwise
    Add(Add),
    /// Remove a user, and end its logins, tokens and watches
    #[command(alias = "delete")]
    Remove(One),
    /// List all users
    List,
    /// Show a user. Every user may see itself
    #[command(alias = "get")]
    Show(One),
    /// Set a password. Root sets any, and another user changes its own with the old one
    Passwd(Passwd),
    /// Give a role to a user
    #[command(alias = "grant-role")]
    Grant(WithRole),
    /// Take a role from a user
    #[command(alias = "revoke-role")]
    Revoke(WithRole),
}

#[derive(Debug, clap::Args)]
pub(crate) struct One {
    /// The name of the user
    name: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Add {
    /// The name of the user. A certificate with this common name identifies it
    name: String,
    /// A role of the user; can be repeated
    #[arg(long = "role", value_name = "ROLE")]
    roles: Vec<String>,
    /// A URI or DNS name of a certificate that identifies the user; can be repeated
    #[arg(long = "certificate-name", value_name = "NAME")]
    certificate_names: Vec<String>,
    /// The file with the password; - is the standard input
    #[arg(long, value_name = "FILE", value_parser = file())]
    new_password_file: Option<PathBuf>,
    /// Give the user no password
    #[arg(long, conflicts_with = "new_password_file")]
    no_password: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Passwd {
    /// The name of the user
    name: String,
    /// The file with the new password; - is the standard input
    #[arg(long, value_name = "FILE", value_parser = file())]
    new_password_file: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct WithRole {
    /// The name of the user
    name: String,
    /// The name of the role
    role: String,
}

pub(crate) async fn run(
    action: Action,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    // etcdctl takes name:password here. That must not become a name, or appear in an error.
    if let Action::Add(Add { name, .. }) | Action::Passwd(Passwd { name, .. }) = &action
        && name.contains(':')
    {
        return Err(Failure::usage(
            "the name has a colon, but a password is never an argument: give only the name, and \
             type the password when asked or add --new-password-file FILE",
        ));
    }
    let auth = connection.connect().await?.auth();
    match action {
        Action::Add(args) => add(args, &auth, out).await,
        Action::Remove(One { name }) => {
            auth.remove_user(&name).await?;
            out.either(format!("user {name} is removed"), &json!({ "removed": name }))
        }
        Action::List => list(&auth.policy().await?.users, out),
        Action::Show(One { name }) => show(&auth.user(name).await?, out),
        Action::Passwd(args) => passwd(args, &auth, connection, out).await,
        Action::Grant(WithRole { name, role }) => {
            auth.grant_role(&name, &role).await?;
            let text = format!("user {name} has the role {role}");
            out.either(text, &json!({ "user": name, "granted": role }))
        }
        Action::Revoke(WithRole { name, role }) => {
            auth.revoke_role(&name, &role).await?;
            let text = format!("user {name} no longer has the role {role}");
            out.either(text, &json!({ "user": name, "revoked": role }))
        }
    }
}

async fn add(args: Add, auth: &Auth, out: Output) -> Result<(), Failure> {
    let Add { name, roles, certificate_names, new_password_file, no_password } = args;
    let mut user = User::new(&name);
    (user.roles, user.certificate_names) = (roles, certificate_names);
    if no_password {
        auth.add_user(user).await?;
    } else {
        let otherwise = "add --new-password-file FILE or --no-password";
        let password = new_password(&name, new_password_file.as_deref(), otherwise)?;
        auth.add_user_with_password(user, password).await?;
    }
    out.either(format!("user {name} is added"), &json!({ "added": name }))
}

async fn passwd(
    Passwd { name, new_password_file }: Passwd,
    auth: &Auth,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    // An unknown name or a missing right is reported before the operator has typed a password.
    let (user, caller) = (auth.user(&name).await?, auth.status().await?);
    let new = || new_password(&name, new_password_file.as_deref(), "add --new-password-file FILE");
    if caller.is_enabled && caller.user.as_ref() == Some(&name) && !is_root(&user) {
        let old = match connection.login().password()? {
            Some(old) => old,
            None => input::password(
                &format!("Old password of {name}: "),
                "log in with the old one, with --user and --password-file",
            )?,
        };
        auth.change_password(old, new()?).await?;
    } else {
        auth.set_password(&name, new()?).await?;
    }
    out.either(format!("user {name} has a new password"), &json!({ "password_set": name }))
}

fn new_password(user: &str, file: Option<&Path>, otherwise: &str) -> Result<String, Failure> {
    if let Some(file) = file {
        let password = input::secret(file, "new password")?;
        // An editor does not show these, and the password that the user types would be refused.
        if password.contains(char::is_control) || password.ends_with(char::is_whitespace) {
            let cause =
                "it has a second line, a control character or a space at its end: remove it";
            return Err(input::unreadable(file, "new password", cause));
        }
        return Ok(password);
    }
    let password = input::password(&format!("New password of {user}: "), otherwise)?;
    if input::password("The same again: ", otherwise)? != password {
        return Err(Failure::usage("the two passwords differ: nothing was changed, so try again"));
    }
    Ok(password)
}

/// The titles of a user's [`cells`].
const TITLES: [&str; 5] = ["NAME", "ROLES", "PASSWORD", "CERTIFICATE NAMES", "SUBJECTS"];

fn cells(user: &User) -> [String; 5] {
    [
        user.name.clone(),
        listed(&user.roles),
        if user.has_password { "yes" } else { "no" }.to_owned(),
        listed(&user.certificate_names),
        listed(user.subjects.iter().map(|it| format!("{} of {}", it.name, it.issuer))),
    ]
}

fn list(users: &[User], out: Output) -> Result<(), Failure> {
    if out.is_json() {
        return out.json(&json!({ "users": users }));
    }
    let mut table = Table::new(&TITLES);
    users.iter().for_each(|user| table.row(cells(user)));
    table.print(out)
}

fn show(user: &User, out: Output) -> Result<(), Failure> {
    if out.is_json() {
        return out.json(&json!(user));
    }
    let mut table = Table::default();
    TITLES
        .iter()
        .zip(cells(user))
        .for_each(|(title, cell)| table.row([title.to_lowercase(), cell]));
    table.print(out)
}
