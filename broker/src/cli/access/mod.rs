//! `ottla access`: makes the users and ACLs of a cluster match a file, through Kafka's admin APIs.

mod file;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Subcommand;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, CreateAclsRequest, DeleteAclsRequest,
};
use kafka_protocol::protocol::StrBytes;
use ottla_client::Backoff;
use ottla_proto::limits::{ADMIN_BACKOFF_MAX_MS, ADMIN_LOOK_MS};
use ottla_security::sasl::scram::{self, Hash};

use self::file::{Binding, Wanted};
use super::admin_client::{AdminClient, AdminError, ClientOptions, accepted};
use crate::migrate::all_acls;

/// Well below the 10,000 records that a controller writes for one request.
const ITEMS_PER_REQUEST: usize = 500;

#[derive(Subcommand)]
pub enum Command {
    /// Create, update and delete the users in a JSON file, and give each exactly the ACLs listed there.
    ///
    /// Other users and their ACLs stay as they are.
    Apply {
        file: PathBuf,
        #[command(flatten)]
        options: ClientOptions,
        /// Retry temporary errors for this long, for a cluster that is starting.
        #[arg(long, value_name = "SECONDS", default_value_t = 0)]
        timeout_seconds: u32,
    },
}

pub fn run(command: Command) -> Result<(), String> {
    let Command::Apply {
        file,
        options,
        timeout_seconds,
    } = command;
    let wanted = file::read(&file).map_err(|reason| format!("{}: {reason}", file.display()))?;
    let client = AdminClient::new(&options).map_err(|error| error.to_string())?;
    let deadline = Instant::now() + Duration::from_secs(timeout_seconds.into());
    let ms = Duration::from_millis;
    let mut backoff = Backoff::new(ms(ADMIN_LOOK_MS), ms(ADMIN_BACKOFF_MAX_MS));
    while let Err(error) = apply(&client, &wanted) {
        // A rolling restart may be turning the authorizer on.
        let lacks_authorizer = matches!(
            error,
            AdminError::Refused {
                error: ResponseError::SecurityDisabled,
                ..
            }
        );
        if !(error.is_retriable() || lacks_authorizer) || Instant::now() >= deadline {
            return Err(error.to_string());
        }
        eprintln!("ottla: {error}; retrying");
        std::thread::sleep(backoff.next_delay());
    }
    Ok(())
}

fn apply(client: &AdminClient, wanted: &Wanted) -> Result<(), AdminError> {
    let mut existing = describe_acls(client)?;
    existing.retain(|acl| wanted.principals.contains(&acl.principal));
    // New ACLs come first, so that replacing a rule with an equivalent one interrupts no client.
    let missing: Vec<_> = wanted.acls.difference(&existing).collect();
    for acls in missing.chunks(ITEMS_PER_REQUEST) {
        create_acls(client, acls)?;
    }
    let (mut deleted_users, mut deleted_acls) = (BTreeSet::new(), 0);
    for users in wanted.deleted.chunks(ITEMS_PER_REQUEST) {
        deleted_users.extend(delete_users(client, users, Hash::Sha256)?);
        deleted_users.extend(delete_users(client, users, Hash::Sha512)?);
    }
    let obsolete: Vec<_> = existing.difference(&wanted.acls).collect();
    for acls in obsolete.chunks(ITEMS_PER_REQUEST) {
        deleted_acls += delete_acls(client, acls)?;
    }
    for users in wanted.passwords.chunks(ITEMS_PER_REQUEST) {
        set_passwords(client, users)?;
    }
    println!(
        "Users: {} set, {} deleted. ACLs: {} created, {} deleted.",
        wanted.passwords.len(),
        deleted_users.len(),
        missing.len(),
        deleted_acls
    );
    Ok(())
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn describe_acls(client: &AdminClient) -> Result<BTreeSet<Binding>, AdminError> {
    let response = client.call(1..=3, &all_acls())?;
    accepted("list the ACLs", response.error_code, response.error_message)?;
    let acls = response.resources.iter().flat_map(|resource| {
        resource.acls.iter().map(|acl| Binding {
            principal: acl.principal.to_string(),
            resource_type: resource.resource_type,
            name: resource.resource_name.to_string(),
            pattern_type: resource.pattern_type,
            host: acl.host.to_string(),
            operation: acl.operation,
            permission: acl.permission_type,
        })
    });
    Ok(acls.collect())
}

fn create_acls(client: &AdminClient, acls: &[&Binding]) -> Result<(), AdminError> {
    let creations = acls.iter().map(|acl| {
        AclCreation::default()
            .with_principal(text(&acl.principal))
            .with_resource_type(acl.resource_type)
            .with_resource_name(text(&acl.name))
            .with_resource_pattern_type(acl.pattern_type)
            .with_host(text(&acl.host))
            .with_operation(acl.operation)
            .with_permission_type(acl.permission)
    });
    let request = CreateAclsRequest::default().with_creations(creations.collect());
    for (acl, result) in acls.iter().zip(client.call(1..=3, &request)?.results) {
        let action = format!("create an ACL for {}", acl.principal);
        accepted(&action, result.error_code, result.error_message)?;
    }
    Ok(())
}

/// Returns how many of them existed.
fn delete_acls(client: &AdminClient, acls: &[&Binding]) -> Result<usize, AdminError> {
    let filters = acls.iter().map(|acl| {
        DeleteAclsFilter::default()
            .with_principal_filter(Some(text(&acl.principal)))
            .with_resource_type_filter(acl.resource_type)
            .with_resource_name_filter(Some(text(&acl.name)))
            .with_pattern_type_filter(acl.pattern_type)
            .with_host_filter(Some(text(&acl.host)))
            .with_operation(acl.operation)
            .with_permission_type(acl.permission)
    });
    let request = DeleteAclsRequest::default().with_filters(filters.collect());
    let mut deleted = 0;
    for (acl, result) in acls
        .iter()
        .zip(client.call(1..=3, &request)?.filter_results)
    {
        let action = format!("delete an ACL of {}", acl.principal);
        accepted(&action, result.error_code, result.error_message)?;
        for matched in result.matching_acls {
            accepted(&action, matched.error_code, matched.error_message)?;
            deleted += 1;
        }
    }
    Ok(deleted)
}

fn set_passwords(client: &AdminClient, users: &[(String, String)]) -> Result<(), AdminError> {
    let upsertions = users.iter().map(|(name, password)| {
        let salt = scram::random_salt();
        let salted = Hash::Sha512.salted_password(password, &salt, scram::MIN_ITERATIONS);
        ScramCredentialUpsertion::default()
            .with_name(text(name))
            .with_mechanism(Hash::Sha512.code())
            .with_iterations(scram::MIN_ITERATIONS as i32)
            .with_salt(salt.into())
            .with_salted_password(salted.into())
    });
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(upsertions.collect());
    for result in client.call(0..=0, &request)?.results {
        let action = format!("set the password of {}", result.user);
        accepted(&action, result.error_code, result.error_message)?;
    }
    Ok(())
}

/// Returns the users that had a credential for this hash.
fn delete_users(
    client: &AdminClient,
    users: &[String],
    hash: Hash,
) -> Result<Vec<StrBytes>, AdminError> {
    let deletions = users.iter().map(|name| {
        ScramCredentialDeletion::default()
            .with_name(text(name))
            .with_mechanism(hash.code())
    });
    let request = AlterUserScramCredentialsRequest::default().with_deletions(deletions.collect());
    let mut deleted = Vec::new();
    for result in client.call(0..=0, &request)?.results {
        if result.error_code != ResponseError::ResourceNotFound.code() {
            let action = format!("delete {}", result.user);
            accepted(&action, result.error_code, result.error_message)?;
            deleted.push(result.user);
        }
    }
    Ok(deleted)
}
