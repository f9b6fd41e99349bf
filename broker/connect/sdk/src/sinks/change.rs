//! Which row or document a record changes. A replay of dead letters needs this to keep older values from replacing
//! newer ones.

use ottla_connect::data::SinkRecord;

/// `None` for a record that the sink only appends, ignores or rejects.
pub type ChangeOf = Box<dyn Fn(&SinkRecord) -> Option<Change>>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The table or index, then the parts of the key.
    pub key: Vec<String>,
    pub effect: Effect,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// An upsert, an update or a delete in a sink that has those.
    Overwrite,
    /// A write that never replaces a newer one, in a sink that also deletes.
    Add,
    /// A delete in a sink whose writes are [`Effect::Add`].
    Remove,
}

impl Effect {
    /// The effect of the later records that this one would undo.
    pub fn undoes(self) -> Effect {
        match self {
            Effect::Overwrite => Effect::Overwrite,
            Effect::Add => Effect::Remove,
            Effect::Remove => Effect::Add,
        }
    }
}
