//! Authentication and role-based access control: a group serves each client only within the rights of its user.
//!
//! [`Client::auth`](crate::Client::auth) manages the [`Policy`]. A remote client is known by its certificate, or logs
//! in with [`Credentials`]. The client in a member's own process may do everything. The manual has
//! [the steps from an open group to a protected one](crate::_docs::auth).
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! use quorate::auth::{AccessRole, Credentials, Permission, Policy, User};
//! use quorate::{Client, ErrorKind, KeyRange, Node};
//!
//! let node = Node::builder(dir.path()).listen("127.0.0.1:0").solo().await?;
//! let role = AccessRole::new("billing").allow(Permission::read_write(KeyRange::prefix("billing/")));
//! let auth = node.client().auth();
//! auth.apply(Policy::new().role(role).user(User::root()).user(User::new("billing").role("billing"))).await?;
//! auth.set_password("billing", "correct horse").await?; // needs the feature `auth`
//! auth.enable().await?;
//!
//! let address = node.local_address().expect("it listens").to_string();
//! let login = Credentials::password("billing", "correct horse");
//! let client = Client::builder().endpoints([address]).credentials(login).connect().await?;
//! client.put("billing/1", "paid").await?;
//! assert_eq!(client.put("mail/1", "sent").await.unwrap_err().kind(), ErrorKind::PermissionDenied);
//! # node.shutdown().await?;
//! # Ok(()) }
//! ```

pub use crate::client::auth::Auth;
pub use crate::error::{LoginRefusal, MissingRight, PolicyRefusal};
#[cfg(all(feature = "node", unix))]
pub use crate::node::{Authenticator, Login};
pub use crate::types::{
    Access, AccessRole, AuthStatus, BadPermission, Credentials, Issuer, Permission, Policy, ROOT,
    RecipeUse, Subject, User, recipe_prefix,
};
