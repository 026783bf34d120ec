//! Copies the users and roles of an etcd, and whether its authentication is on.
//!
//! etcd gives out no passwords. The copy of a protected etcd must still be protected, and must let an operator in. So the
//! user that has logged in for the copy keeps its password, and can then set the others.

use crate::process::Failure;
use crate::source::{Authentication, ask};
use quorate::Client;
use quorate::auth::{AccessRole, Policy, ROOT, User};
use quorate_etcd::client::GrpcClient;
use quorate_etcd::messages::{
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthUserGetRequest, AuthUserGetResponse, AuthUserListRequest, AuthUserListResponse,
    AuthenticateRequest, Permission,
};

/// Returns the lines that tell the operator what was copied, and what is left to do.
pub(crate) async fn copy_users(
    etcd: &GrpcClient,
    target: &Client,
    authentication: Authentication,
    login: Option<AuthenticateRequest>,
) -> Result<Vec<String>, Failure> {
    let (policy, auth) = (read_policy(etcd).await?, target.auth());
    let (users, roles) = (policy.users.len(), policy.roles.len());
    if users + roles == 0 {
        return Ok(Vec::new());
    }
    let is_on = authentication == Authentication::On;
    // While authentication is off, etcd has not checked the password.
    let login = login.filter(|_| is_on);
    let names = policy.users.iter().map(|user| &user.name);
    let others = names.filter(|name| login.as_ref().is_none_or(|login| login.name != **name));
    let others: Vec<_> = others.map(|name| format!("{name:?}")).collect();
    let written = async {
        auth.apply(policy).await?;
        if let Some(login) = login {
            auth.set_password(login.name, login.password).await?;
        }
        if is_on { auth.enable().await } else { Ok(()) }
    };
    written.await.map_err(|error| {
        Failure::Other(format!(
            "cannot copy the users and roles: {error}. Change that in etcd, or add --without-auth. No file was written"
        ))
    })?;
    let state = if is_on { "on" } else { "off" };
    let mut notes = vec![format!("users: {users}, roles: {roles}. Authentication is {state}")];
    if !others.is_empty() {
        notes.push(format!(
            "etcd gives out no passwords, so these users have none: {}. Certificates work as before. For each user that \
             logs in with a password, run `etcdctl user passwd NAME` at the new group",
            others.join(", ")
        ));
    }
    Ok(notes)
}

async fn read_policy(etcd: &GrpcClient) -> Result<Policy, Failure> {
    let mut policy = Policy::new();
    let AuthRoleListResponse { roles, .. } =
        ask(etcd, "/etcdserverpb.Auth/RoleList", AuthRoleListRequest {}).await?;
    for name in roles {
        let mut role = AccessRole::new(&name);
        // The role root allows everything, whatever it lists.
        if name != ROOT {
            let AuthRoleGetResponse { perm, .. } =
                ask(etcd, "/etcdserverpb.Auth/RoleGet", AuthRoleGetRequest { role: name }).await?;
            // Older versions of etcd accept empty ranges, which allow nothing.
            role.permissions.extend(perm.iter().filter_map(Permission::to_quorate));
        }
        policy.roles.push(role);
    }
    let AuthUserListResponse { users, .. } =
        ask(etcd, "/etcdserverpb.Auth/UserList", AuthUserListRequest {}).await?;
    for name in users {
        let user = User::new(&name);
        let AuthUserGetResponse { roles, .. } =
            ask(etcd, "/etcdserverpb.Auth/UserGet", AuthUserGetRequest { name }).await?;
        policy.users.push(roles.into_iter().fold(user, User::role));
    }
    Ok(policy)
}
