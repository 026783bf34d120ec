//! Tells the errors that need an operator from an outage, and adds the next step.

use super::scram_only::WANTS_PASSWORD;
use crate::invalid;
use rustls::CertificateError;
use std::error::Error as _;
use std::io::{self, ErrorKind};
use tokio_postgres::Error;
use tokio_postgres::error::{DbError, SqlState};

/// The name of the constraint that keeps unencrypted data out of a table.
pub(super) const SEALED_ONLY: &str = "quorate_sealed_only";
/// The words with which PgBouncer and Supavisor refuse a login. They have no code for that.
const POOLER_DENIALS: [&str; 5] = [
    "authentication failed",
    "login rejected",
    "no such user",
    "Tenant or user not found",
    "Wrong password",
];
const NO_TLS: &str = "server does not support TLS";

pub(super) fn needs_key() -> io::Error {
    invalid(
        "each role may read the anchor's table, so it takes only encrypted data: set \
         QUORATE_ANCHOR_KEY, or name another schema in the address",
    )
}

/// Like [`convert`], for a login that needs TLS only because the address sets no mode.
pub(super) fn convert_with_tls_by_default(error: Error) -> io::Error {
    let remedy = "A database on another host needs TLS. Turn that on, or if you trust the network, \
                  add sslmode=disable to the address, or set PGSSLMODE=disable";
    if error.source().is_some_and(|cause| cause.to_string() == NO_TLS) {
        return invalid(format!("the {NO_TLS}. {remedy}"));
    }
    if !is_turned_away(&error) {
        return convert(error);
    }
    let refusal = convert(error);
    let cause = refusal.source().map(|cause| format!(": {cause}")).unwrap_or_default();
    io::Error::new(refusal.kind(), format!("{refusal}{cause}. {remedy}"))
}

fn is_of_pooler(error: &DbError, words: &str) -> bool {
    matches!(*error.code(), SqlState::PROTOCOL_VIOLATION | SqlState::INTERNAL_ERROR)
        && error.message().contains(words)
}

pub(super) fn convert(error: Error) -> io::Error {
    if let Some(advice) = advice(&error) {
        return invalid(advice);
    }
    if error.as_db_error().is_some_and(lacks_random_uuid) {
        return invalid("the server lacks gen_random_uuid(): use PostgreSQL 13 or newer");
    }
    // `CREATE TABLE AS` copies a table without its key.
    if error.code() == Some(&SqlState::INVALID_COLUMN_REFERENCE) {
        return invalid(
            "the anchor's table lacks its key: run `ALTER TABLE quorate_anchor ADD PRIMARY KEY \
             (name, slot)`",
        );
    }
    if error.as_db_error().and_then(DbError::constraint) == Some(SEALED_ONLY) {
        return needs_key();
    }
    if let Some(missing) = error.as_db_error().filter(|it| is_of_pooler(it, "no such database")) {
        return invalid(format!(
            "{}: correct the address, or the pooler's list",
            missing.message()
        ));
    }
    if let Some(full) = error.as_db_error().filter(|refusal| is_full(refusal)) {
        let text = format!("the database has no free connection: {}", full.message());
        return io::Error::new(ErrorKind::QuotaExceeded, text);
    }
    if let Some(raised) = error.as_db_error().filter(|it| *it.code() == SqlState::RAISE_EXCEPTION) {
        return invalid(raised.message());
    }
    if let Some(denial) = error.as_db_error().and_then(explain_denial) {
        return io::Error::new(ErrorKind::PermissionDenied, denial);
    }
    let kind = match error.code().map_or("", SqlState::code) {
        // A refused login.
        "28000" => ErrorKind::PermissionDenied,
        // A missing database or schema, or a table with other columns.
        "3D000" | "3F000" | "42703" => ErrorKind::InvalidInput,
        _ => ErrorKind::Other,
    };
    match error.as_db_error() {
        // A pause repeats only the text of a refusal, and not its causes.
        Some(refusal) if kind == ErrorKind::PermissionDenied => {
            io::Error::new(kind, refusal.to_string())
        }
        _ => io::Error::new(kind, error),
    }
}

fn lacks_random_uuid(error: &DbError) -> bool {
    *error.code() == SqlState::UNDEFINED_FUNCTION && error.message().contains("gen_random_uuid")
}

fn is_full(error: &DbError) -> bool {
    // PgBouncer has one code for all its errors.
    *error.code() == SqlState::TOO_MANY_CONNECTIONS
        || error.message().starts_with("no more connections allowed")
}

/// Whether a running server has refused a new connection. A server that restarts has not.
pub(super) fn is_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::QuotaExceeded | ErrorKind::PermissionDenied)
}

fn explain_denial(error: &DbError) -> Option<String> {
    let of_login = "check the user, and the first that is set of password_file, the address's \
                    password, PGPASSWORD and passfile";
    let advice = match *error.code() {
        SqlState::INVALID_PASSWORD => of_login,
        _ if POOLER_DENIALS.iter().any(|words| is_of_pooler(error, words)) => of_login,
        SqlState::INSUFFICIENT_PRIVILEGE => {
            "the user needs CREATE on the schema, or for a table that another user has made, USAGE \
             on the schema and `GRANT SELECT, INSERT, UPDATE ON quorate_anchor TO <user>`. \
             A separate service needs schema=<name> in its address"
        }
        _ => return None,
    };
    Some(format!("{}: {advice}", error.message()))
}

/// Whether the handshake has failed, or a rule in `pg_hba.conf` has refused the connection.
pub(super) fn is_turned_away(error: &Error) -> bool {
    of_rustls(error).is_some()
        || error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION)
}

fn of_rustls(error: &Error) -> Option<&rustls::Error> {
    error.source()?.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref()
}

fn advice(error: &Error) -> Option<String> {
    let cause = error.source()?.to_string();
    // tokio-postgres has no types for its own errors.
    let advice = match (of_rustls(error), &*cause) {
        (Some(rustls::Error::InvalidCertificate(fault)), _) => match fault {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "set sslrootcert to the authority that has signed the server's certificate"
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                "write the host as in the server's certificate, or write sslmode=verify-ca"
            }
            _ => {
                "give the server a current certificate with a subjectAltName, or set sslrootcert \
                 to a copy of the server's own certificate"
            }
        },
        (_, NO_TLS) => "turn it on, or change sslmode (PGSSLMODE)",
        (_, WANTS_PASSWORD) => {
            "it was not sent, because no certificate has proved who asks. Let the user log in \
             with scram-sha-256, or add sslmode=verify-full to the address. If you trust the \
             network, add sslmode=require, or sslmode=prefer for a server without TLS"
        }
        (_, "password missing") => {
            "give it in the address, in PGPASSWORD, or with password_file=<file>. A passfile \
             needs a line for this host, port, database and user"
        }
        (_, "unsupported authentication method") => "let the user log in with scram-sha-256",
        (_, "server did not use channel binding") => {
            "use TLS and scram-sha-256, or remove channel_binding (PGCHANNELBINDING)"
        }
        _ => return None,
    };
    Some(format!("{cause}: {advice}"))
}
