//! `ottla user`. A password is never an argument, which other users of the machine could read.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use ottla_admin::users::{self, User};
use ottla_admin::{Error, Named, Result};
use ottla_proto::config::properties;
use ottla_security::sasl::scram::Hash;
use serde_json::json;

use super::Context;
use super::output::{self, Table, list, safe};

const PASSWORD_BYTES_MAX: usize = 64 << 10;

#[derive(Subcommand)]
pub enum Command {
    /// List the SCRAM users.
    List,
    /// Create a user.
    Create {
        #[command(flatten)]
        login: Login,
        /// SCRAM-SHA-256 or SCRAM-SHA-512 [default: SCRAM-SHA-512]
        #[arg(long, value_parser = Hash::parse)]
        mechanism: Option<Hash>,
    },
    /// Change a user's password, for all of the user's mechanisms.
    SetPassword {
        #[command(flatten)]
        login: Login,
        /// Also add this mechanism: SCRAM-SHA-256 or SCRAM-SHA-512.
        #[arg(long, value_parser = Hash::parse)]
        mechanism: Option<Hash>,
        /// Then end the user's connections, which outlive a password change.
        #[arg(long)]
        disconnect: bool,
    },
    /// End a user's connections on all brokers. Clients with valid credentials connect again.
    Disconnect {
        /// The principal without "User:". It need not be a SCRAM user.
        user: String,
    },
    /// Delete a user. Its ACLs remain.
    Delete {
        user: String,
        /// Do not ask for confirmation.
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Args)]
pub struct Login {
    user: String,
    /// Read the password from a file [default: a prompt, or standard input if that is not a terminal]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
}

pub async fn run(command: Command, context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    match command {
        Command::List => {
            let users = users::list(cluster).await?;
            context.show(&json!({ "users": users }), || list_text(&users))
        }
        Command::Create { login, mechanism } => {
            let user = User::unused(cluster, &login.user, mechanism).await?;
            user.set_password(cluster, &login.password()?).await?;
            context.show(&user, || {
                format!("Created user {} ({}).", safe(&user.name), mechanisms(&user))
            })
        }
        Command::Disconnect { user } => {
            users::disconnect(cluster, &user).await?;
            context.show(&json!({ "disconnected": [user] }), || {
                format!(
                    "The brokers close any connections of User:{} within 5 seconds.",
                    safe(&user)
                )
            })
        }
        Command::SetPassword {
            login,
            mechanism,
            disconnect,
        } => {
            let user = User::existing(cluster, &login.user, mechanism).await?;
            user.set_password(cluster, &login.password()?).await?;
            if disconnect {
                users::disconnect(cluster, &user.name)
                    .await
                    .map_err(|error| {
                        let cause = format!("the password is changed, but: {error}");
                        Error::new(error.kind, cause)
                    })?;
            }
            context.show(&user, || {
                format!(
                    "Changed the password of {} ({}).",
                    safe(&user.name),
                    mechanisms(&user)
                )
            })
        }
        Command::Delete { user, yes } => {
            output::confirm(yes, &format!("delete user {user}"))?;
            users::delete(cluster, &user).await?;
            context.show(&json!({ "deleted": [user] }), || {
                format!(
                    "Deleted user {}. Its ACLs remain; `ottla acl delete` removes them.",
                    safe(&user)
                )
            })
        }
    }
}

fn mechanisms(user: &User) -> String {
    list(user.credentials.iter().map(|c| c.mechanism.name()))
}

fn list_text(users: &[User]) -> String {
    let mut table = Table::new(["user", "mechanisms"]);
    for user in users {
        table.row([&user.name, &mechanisms(user)]);
    }
    table.to_string()
}

impl Login {
    fn password(&self) -> Result<String> {
        let file = self
            .password_file
            .as_deref()
            .filter(|path| *path != Path::new("-"));
        let (source, password) = match file {
            Some(path) => (
                path.to_string_lossy(),
                File::open(path).and_then(read_password),
            ),
            None if io::stdin().is_terminal() => ("the terminal".into(), prompt()),
            None => ("standard input".into(), read_password(io::stdin())),
        };
        password.map_err(|error| {
            Error::invalid(format!("cannot read a password from {source}: {error}"))
        })
    }
}

fn prompt() -> io::Result<String> {
    let password = rpassword::prompt_password("New password: ")?;
    match password == rpassword::prompt_password("Repeat the password: ")? {
        true => Ok(password),
        false => Err(io::Error::other("the two entries differ")),
    }
}

/// Keeps spaces, and drops a byte order mark and final line breaks.
fn read_password(input: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    input
        .take(PASSWORD_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() > PASSWORD_BYTES_MAX {
        return Err(io::Error::other(format!(
            "it is longer than {PASSWORD_BYTES_MAX} bytes"
        )));
    }
    let text = properties::decode(&bytes).map_err(io::Error::other)?;
    let password = text.trim_end_matches(['\r', '\n']);
    if password.is_empty() || password.contains(['\r', '\n', '\0']) {
        return Err(io::Error::other(
            "it must be one line of text, and not empty",
        ));
    }
    Ok(password.to_owned())
}
