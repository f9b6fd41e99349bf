//! The rights that requests need with `ottla.rest.acls.enable`.

use ottla_security::acl::Operation::{self, Alter, Delete, Read, Write};
use ottla_security::acl::rights::Kind;

use super::request::Request;
use crate::error::{Code, Result};
use crate::model::state::{State, Stored};
use crate::model::subject;

impl Request {
    /// Checks what the path names. Handlers filter listings, and check aliases and references.
    pub fn authorize(&self, method: &str, writes: bool) -> Result<()> {
        let (Some(rights), Some(first)) = (&self.rights, self.path.first()) else {
            return Ok(());
        };
        let scope = self.scope();
        let operation = match (first.as_str(), writes) {
            ("v1" | "contexts" | "schemas", false) => return Ok(()),
            ("subjects", false) if self.path.len() == 1 => return Ok(()),
            ("config" | "mode", false) if subject::context(&scope) == scope => return Ok(()),
            ("subjects" | "compatibility" | "config" | "mode", false) => Read,
            ("subjects", true) if method == "DELETE" => Delete,
            ("subjects", true) => Write,
            ("config", true) if !scope.is_empty() => Alter,
            // This includes a subject's mode: an import chooses ids, which all subjects share.
            _ => {
                return rights
                    .require_cluster(Alter)
                    .map_err(|why| Code::Forbidden.with(why));
            }
        };
        self.require(operation, &scope)
    }

    pub fn require(&self, operation: Operation, subject: &str) -> Result<()> {
        let Some(rights) = &self.rights else {
            return Ok(());
        };
        rights
            .require(operation, Kind::Subject, subject)
            .map_err(|why| Code::Forbidden.with(why))
    }

    pub fn sees(&self, subject: &str) -> bool {
        self.rights
            .as_ref()
            .is_none_or(|rights| rights.allows(Read, Kind::Subject, subject))
    }

    /// A schema is visible through any subject that has it.
    pub fn sees_schema(&self, state: &State, stored: &Stored) -> bool {
        self.rights.is_none()
            || state
                .all_versions()
                .any(|(name, version)| std::ptr::eq(&*version.schema, stored) && self.sees(name))
    }
}

/// Not 404, which a consumer would take for a bad record and skip.
pub fn hidden_schema(id: &str) -> crate::error::Error {
    Code::Forbidden.with(format!(
        "schema {id} needs the right READ on one of its subjects"
    ))
}
