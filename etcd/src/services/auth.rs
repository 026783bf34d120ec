//! The service `Auth`: logins, users and roles. The caller's client checks that the caller may read or change the policy.

use crate::connection::Connection;
use crate::errors::{
    empty_user, etcd_error, invalid_management, not_enabled, to_status, wrong_password,
};
use crate::messages::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse,
    AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse,
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest,
    AuthStatusResponse, AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest,
    AuthUserChangePasswordResponse, AuthUserDeleteRequest, AuthUserDeleteResponse,
    AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse,
    AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse, Permission,
};
use quorate::auth::{AccessRole, Credentials, User};
use quorate::limits::{NAME_BYTES_MAX, PASSWORD_BYTES_MAX};
use tonic::{Code, Status};

pub(crate) async fn status(
    connection: &Connection,
    _: AuthStatusRequest,
) -> Result<AuthStatusResponse, Status> {
    let status = connection.client.auth().status().await.map_err(to_status)?;
    Ok(AuthStatusResponse {
        header: connection.present_header().await?,
        enabled: status.is_enabled,
        auth_revision: status.revision,
    })
}

pub(crate) async fn authenticate(
    connection: &Connection,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    // This also makes the member catch up, so that it knows the newest password.
    if !connection.client.auth().status().await.map_err(to_status)?.is_enabled {
        return Err(not_enabled());
    }
    if request.name.len() > NAME_BYTES_MAX || request.password.len() > PASSWORD_BYTES_MAX {
        return Err(wrong_password());
    }
    let authenticator = &connection.shared.authenticator;
    let credentials = Credentials::password(request.name, request.password);
    let login = authenticator.log_in(&credentials).await.map_err(to_status)?;
    let token = authenticator.client_as(&login).auth().token().await.map_err(to_status)?;
    Ok(AuthenticateResponse { header: connection.present_header().await?, token })
}

pub(crate) async fn enable(
    connection: &Connection,
    _: AuthEnableRequest,
) -> Result<AuthEnableResponse, Status> {
    connection.client.auth().enable().await.map_err(to_status)?;
    Ok(AuthEnableResponse { header: connection.present_header().await? })
}

pub(crate) async fn disable(
    connection: &Connection,
    _: AuthDisableRequest,
) -> Result<AuthDisableResponse, Status> {
    connection.client.auth().disable().await.map_err(to_status)?;
    Ok(AuthDisableResponse { header: connection.present_header().await? })
}

pub(crate) async fn add_user(
    connection: &Connection,
    request: AuthUserAddRequest,
) -> Result<AuthUserAddResponse, Status> {
    if request.name.is_empty() {
        return Err(empty_user());
    }
    let (auth, user) = (connection.client.auth(), User::new(request.name));
    let added = match request.options.is_some_and(|options| options.no_password) {
        true => auth.add_user(user).await,
        false => auth.add_user_with_password(user, in_clear(request.password)?).await,
    };
    added.map_err(to_status)?;
    Ok(AuthUserAddResponse { header: connection.present_header().await? })
}

/// A request that has only etcd's field `hashedPassword` arrives without a password.
fn in_clear(password: String) -> Result<String, Status> {
    match password.is_empty() {
        true => Err(Status::invalid_argument(
            "quorate: the request has no `password`: send one. `hashedPassword` is not supported, \
             because the group stores Argon2id and not bcrypt",
        )),
        false => Ok(password),
    }
}

pub(crate) async fn user(
    connection: &Connection,
    request: AuthUserGetRequest,
) -> Result<AuthUserGetResponse, Status> {
    let user = connection.client.auth().user(request.name).await.map_err(to_status)?;
    Ok(AuthUserGetResponse { header: connection.present_header().await?, roles: user.roles })
}

pub(crate) async fn users(
    connection: &Connection,
    _: AuthUserListRequest,
) -> Result<AuthUserListResponse, Status> {
    let policy = connection.client.auth().policy().await.map_err(to_status)?;
    let users = policy.users.into_iter().map(|user| user.name).collect();
    Ok(AuthUserListResponse { header: connection.present_header().await?, users })
}

pub(crate) async fn remove_user(
    connection: &Connection,
    request: AuthUserDeleteRequest,
) -> Result<AuthUserDeleteResponse, Status> {
    connection.client.auth().remove_user(request.name).await.map_err(to_status)?;
    Ok(AuthUserDeleteResponse { header: connection.present_header().await? })
}

pub(crate) async fn set_password(
    connection: &Connection,
    request: AuthUserChangePasswordRequest,
) -> Result<AuthUserChangePasswordResponse, Status> {
    connection
        .client
        .auth()
        .set_password(request.name, in_clear(request.password)?)
        .await
        .map_err(to_status)?;
    Ok(AuthUserChangePasswordResponse { header: connection.present_header().await? })
}

pub(crate) async fn grant_role(
    connection: &Connection,
    request: AuthUserGrantRoleRequest,
) -> Result<AuthUserGrantRoleResponse, Status> {
    connection.client.auth().grant_role(request.user, request.role).await.map_err(to_status)?;
    Ok(AuthUserGrantRoleResponse { header: connection.present_header().await? })
}

pub(crate) async fn revoke_role(
    connection: &Connection,
    request: AuthUserRevokeRoleRequest,
) -> Result<AuthUserRevokeRoleResponse, Status> {
    connection.client.auth().revoke_role(request.name, request.role).await.map_err(to_status)?;
    Ok(AuthUserRevokeRoleResponse { header: connection.present_header().await? })
}

pub(crate) async fn add_role(
    connection: &Connection,
    request: AuthRoleAddRequest,
) -> Result<AuthRoleAddResponse, Status> {
    if request.name.is_empty() {
        return Err(etcd_error(Code::InvalidArgument, "role name is empty"));
    }
    connection.client.auth().add_role(AccessRole::new(request.name)).await.map_err(to_status)?;
    Ok(AuthRoleAddResponse { header: connection.present_header().await? })
}

/// Shows a permission for a lock, an election or a service as its keys, and leaves out the permissions without keys.
pub(crate) async fn role(
    connection: &Connection,
    request: AuthRoleGetRequest,
) -> Result<AuthRoleGetResponse, Status> {
    let role = connection.client.auth().role(request.role).await.map_err(to_status)?;
    let keys = role.permissions.iter().flat_map(|permission| permission.keys());
    let mut perm: Vec<_> =
        keys.map(|(range, access)| Permission::of_keys(&range, access)).collect();
    perm.sort_by(|one, other| one.key.cmp(&other.key));
    Ok(AuthRoleGetResponse { header: connection.present_header().await?, perm })
}

pub(crate) async fn roles(
    connection: &Connection,
    _: AuthRoleListRequest,
) -> Result<AuthRoleListResponse, Status> {
    let policy = connection.client.auth().policy().await.map_err(to_status)?;
    let roles = policy.roles.into_iter().map(|role| role.name).collect();
    Ok(AuthRoleListResponse { header: connection.present_header().await?, roles })
}

pub(crate) async fn remove_role(
    connection: &Connection,
    request: AuthRoleDeleteRequest,
) -> Result<AuthRoleDeleteResponse, Status> {
    connection.client.auth().remove_role(request.role).await.map_err(to_status)?;
    Ok(AuthRoleDeleteResponse { header: connection.present_header().await? })
}

pub(crate) async fn grant(
    connection: &Connection,
    request: AuthRoleGrantPermissionRequest,
) -> Result<AuthRoleGrantPermissionResponse, Status> {
    let given =
        request.perm.ok_or_else(|| etcd_error(Code::InvalidArgument, "permission not given"))?;
    let permission =
        given.to_quorate().filter(|_| !given.key.is_empty()).ok_or_else(invalid_management)?;
    connection.client.auth().grant(request.name, permission).await.map_err(to_status)?;
    Ok(AuthRoleGrantPermissionResponse { header: connection.present_header().await? })
}

pub(crate) async fn revoke(
    connection: &Connection,
    request: AuthRoleRevokePermissionRequest,
) -> Result<AuthRoleRevokePermissionResponse, Status> {
    let given = Permission { key: request.key, range_end: request.range_end, perm_type: 0 };
    // No role has an empty range. Revoking one gives the error that fits the caller and the role.
    let permission =
        given.to_quorate().unwrap_or_else(|| quorate::auth::Permission::read("a".."a"));
    connection.client.auth().revoke(request.role, permission).await.map_err(to_status)?;
    Ok(AuthRoleRevokePermissionResponse { header: connection.present_header().await? })
}
