//! The global flags that say as which user a command logs in.
//!
//! Secrets come only from files and from the terminal. Other users of a host can see the arguments of a process, and
//! `lock` passes its environment on.

use crate::failure::Failure;
use crate::input;
use crate::paths::{file, given};
use quorate::auth::Credentials;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

#[derive(Clone, Debug, clap::Args)]
#[command(about = None, long_about = None)]
pub(crate) struct Login {
    /// Log in as this user. The terminal asks for the password, unless a file has it
    #[arg(id = "login_user", long = "user", global = true, env = "QUORATE_USER")]
    #[arg(value_name = "NAME", hide_env_values = true)] // it can be name:password by mistake
    user: Option<String>,
    /// The file with the password of that user; - is the standard input
    #[arg(long, global = true, env = "QUORATE_PASSWORD_FILE", hide_env_values = true)]
    #[arg(value_name = "FILE", value_parser = file())]
    password_file: Option<PathBuf>,
    /// Log in with the token in this file: one of `quorate auth token`, or a JSON Web Token
    #[arg(long, global = true, env = "QUORATE_TOKEN_FILE", hide_env_values = true)]
    #[arg(value_name = "FILE", value_parser = file())]
    token_file: Option<PathBuf>,
    /// A command can make many clients, but a pipe and the terminal give their secret only once.
    #[arg(skip)]
    read: OnceLock<Result<Option<Secrets>, Failure>>,
}

#[derive(Clone)]
struct Secrets {
    credentials: Credentials,
    password: Option<String>,
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.credentials.fmt(f)
    }
}

impl Login {
    /// The first call reads the file, or asks for the password.
    pub(crate) fn credentials(&self) -> Result<Option<Credentials>, Failure> {
        Ok(self.secrets()?.map(|it| it.credentials))
    }

    /// `None` if the command does not log in with a password.
    pub(crate) fn password(&self) -> Result<Option<String>, Failure> {
        Ok(self.secrets()?.and_then(|it| it.password))
    }

    fn secrets(&self) -> Result<Option<Secrets>, Failure> {
        self.read.get_or_init(|| self.read_secrets()).clone()
    }

    fn read_secrets(&self) -> Result<Option<Secrets>, Failure> {
        let user = self.user.as_deref().map(str::trim).filter(|it| !it.is_empty());
        match (user, given(&self.password_file), given(&self.token_file)) {
            (None, None, None) => Ok(None),
            (Some(user), ..) if user.contains(':') => Err(Failure::usage(
                "--user (QUORATE_USER) takes only a name, because other processes can see a password \
                 there: put the password into a file and add --password-file FILE, or type it when asked",
            )),
            (Some(user), file, None) => with_password(user, file.as_deref()).map(Some),
            (None, Some(_), None) => Err(Failure::usage(
                "--password-file (QUORATE_PASSWORD_FILE) needs the name of its user: add --user (QUORATE_USER)",
            )),
            (None, None, Some(file)) => {
                let token = input::secret(&file, "token")?;
                let credentials = match can_be_read_again(&file) {
                    true => Credentials::token_file(file),
                    false => Credentials::token(token),
                };
                Ok(Some(Secrets { credentials, password: None }))
            }
            (.., Some(_)) => Err(Failure::usage(
                "--token-file (QUORATE_TOKEN_FILE) excludes --user (QUORATE_USER) and --password-file \
                 (QUORATE_PASSWORD_FILE): leave out the token, or the other two",
            )),
        }
    }
}

fn with_password(user: &str, file: Option<&Path>) -> Result<Secrets, Failure> {
    let password = match file {
        Some(file) => input::secret(file, "password")?,
        None => input::password(
            &format!("Password of {user}: "),
            "name a file that has it with --password-file (QUORATE_PASSWORD_FILE)",
        )?,
    };
    let credentials = match file.filter(|file| can_be_read_again(file)) {
        Some(file) => Credentials::password_file(user, file),
        None => Credentials::password(user, &password),
    };
    Ok(Secrets { credentials, password: Some(password) })
}

/// The library reads such a file at each login, so a command that runs for long follows a replaced secret.
fn can_be_read_again(path: &Path) -> bool {
    !input::is_standard_input(path) && path.is_file()
}
