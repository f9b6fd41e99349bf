//! A connector's owner: the user to whose ACLs the brokers restrict its clients.

use ottla_connect::config::Props;
use ottla_connect::error::ConnectError;
use ottla_security::acl::owner::Owner;

pub const OWNER: &str = "ottla.owner";
/// Carries the start of the client id among a client's keys.
pub(super) const CLIENT_ID_PREFIX: &str = "ottla.client.id.prefix";
/// Well within the 16-bit length of a client id.
const NAMES_BYTES_MAX: usize = 8192;

/// Adds the connector's owner, if it has one, to the keys of a client.
pub(super) fn restrict(keys: &mut Props, connector: &Props) -> Result<(), ConnectError> {
    let Some(owner) = connector.get(OWNER) else {
        return Ok(());
    };
    if owner.is_empty() || owner.starts_with("User:") {
        return Err(ConnectError::config(format!(
            "{OWNER} must be a user's name, without User:"
        )));
    }
    let prefix = Owner::client_id_prefix(owner, connector.get("name").map_or("", String::as_str));
    if prefix.len() + keys.get("client.id").map_or(0, String::len) > NAMES_BYTES_MAX {
        return Err(ConnectError::config(format!(
            "name, {OWNER} and client.id together exceed {NAMES_BYTES_MAX} bytes"
        )));
    }
    keys.insert(CLIENT_ID_PREFIX.into(), prefix);
    Ok(())
}
