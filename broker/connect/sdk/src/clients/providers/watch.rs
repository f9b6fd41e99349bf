//! Finds out when the values that a task was started with have changed.

use std::sync::Arc;

use super::client::Failure;
use super::entry::{Entry, Last};
use super::reference::Reference;
use crate::base::secrets;

/// A reference that was resolved.
pub(super) struct Used {
    pub entry: Arc<Entry>,
    pub reference: Reference,
    /// Of the whole item. `None` if it is missing, and the provider ignores that.
    pub content: Option<Arc<str>>,
    pub value: String,
}

impl Used {
    fn has_changed(&self) -> Result<bool, Failure> {
        let Last { value, failure } = self.entry.last();
        match (value, failure) {
            (_, Some(Failure::Missing)) if self.content.is_none() => Ok(false),
            (_, Some(failure)) => Err(failure),
            (Some(content), None) if Some(&content) != self.content.as_ref() => {
                match self
                    .reference
                    .select(&content)
                    .map_err(Failure::Permanent)?
                {
                    Some(value) => Ok(value != self.value),
                    None if self.value.is_empty() => Ok(false),
                    None => Err(Failure::Permanent("the key was removed".into())),
                }
            }
            _ => Ok(false),
        }
    }
}

/// The AWS references of one configuration. Their values stay cached while it exists. No method blocks.
#[derive(Default)]
pub struct Watch(pub(super) Vec<Used>);

impl Watch {
    /// For `config.action.reload=none`.
    pub fn disable(&mut self) {
        for used in &mut self.0 {
            used.reference.ttl = None;
        }
    }

    fn expiring(&self) -> impl Iterator<Item = &Used> {
        self.0.iter().filter(|used| used.reference.ttl.is_some())
    }

    pub fn is_active(&self) -> bool {
        self.expiring().next().is_some()
    }

    /// Also starts the requests for expired values, whose results a later call sees.
    pub fn has_changed(&self) -> bool {
        for used in &self.0 {
            if let Some(ttl) = used.reference.ttl {
                used.entry.refresh(ttl);
            }
        }
        self.expiring()
            .any(|used| matches!(used.has_changed(), Ok(true)))
    }

    /// About expired values that cannot be read.
    pub fn warnings(&self) -> Vec<String> {
        let warning = |used: &Used| {
            let failure = used.has_changed().err()?;
            Some(secrets::hide(&used.entry.warning(&failure)).into_owned())
        };
        let mut warnings = Vec::from_iter(self.expiring().filter_map(warning));
        warnings.sort();
        warnings.dedup();
        warnings
    }
}
