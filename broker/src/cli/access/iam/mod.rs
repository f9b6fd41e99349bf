//! `ottla access import-iam`: turns `kafka-cluster:*` IAM policies into the file of `ottla access apply`.
//!
//! | file | contents |
//! | --- | --- |
//! | `documents.rs` | finds the policies in the AWS CLI's output |
//! | `statement.rs` | the actions, and where one statement applies |
//! | `names.rs` | ARNs, wildcards and sets of names |
//! | `translate.rs` | evaluates the policies and chooses the ACLs |

mod documents;
mod names;
mod statement;
#[cfg(test)]
mod tests;
mod translate;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use ottla_admin::users;
use serde_json::json;

use self::documents::Policies;
use self::names::ClusterArn;
use self::translate::Translation;
use super::file;

#[derive(Args)]
pub struct Arguments {
    /// All policies of the role, in JSON: policy documents, or the output of `aws iam get-role-policy`,
    /// `get-policy-version` or `get-account-authorization-details`.
    #[arg(required = true, value_name = "FILE")]
    policies: Vec<PathBuf>,
    /// The ARN of the MSK cluster. Rights on other clusters are ignored.
    #[arg(long, value_name = "ARN")]
    cluster_arn: String,
    /// The user who gets the ACLs. With tokens from STS, it is the role's ARN.
    #[arg(long, value_name = "NAME")]
    user: String,
    /// The name or ARN of the role to take from `get-account-authorization-details` [default: the user]
    #[arg(long)]
    role: Option<String>,
}

pub fn run(arguments: &Arguments) -> ExitCode {
    let printed = import(arguments).and_then(|translation| {
        let file = json!({"users": {arguments.user.as_str(): {"acls": translation.entries()}}});
        writeln!(io::stdout(), "{file:#}")
            .map_err(|error| format!("cannot print the file: {error}"))?;
        Ok(translation.omissions)
    });
    match printed {
        Ok(omissions) => {
            for omission in &omissions {
                eprintln!("ottla: {omission}");
            }
            ExitCode::from(u8::from(!omissions.is_empty()))
        }
        Err(message) => {
            eprintln!("ottla: {message}");
            ExitCode::from(2)
        }
    }
}

fn import(arguments: &Arguments) -> Result<Translation, String> {
    users::check_name(&arguments.user).map_err(|error| format!("--user: {}", error.message))?;
    if arguments.user == "*" {
        return Err("--user: \"*\" would give the role's rights to everybody".into());
    }
    let cluster = ClusterArn::parse(&arguments.cluster_arn)?;
    let role = arguments.role.as_ref().unwrap_or(&arguments.user);
    let mut policies = Policies::new(&cluster, role);
    for path in &arguments.policies {
        let origin = path.display().to_string();
        file::read_bytes(path)
            .and_then(|bytes| policies.add_file(&origin, &bytes))
            .map_err(|reason| format!("{origin}: {reason}"))?;
    }
    if arguments.role.is_some() && !policies.has_role {
        return Err("--role needs the output of aws iam get-account-authorization-details".into());
    }
    let mut translation = translate::translate(&policies);
    translation.close_own_resources();
    Ok(translation)
}
