//! Orders to end a user's connections. The image keeps the last one of each user.

use super::image::Image;
use super::record::MetadataRecord;
use super::records::Disconnect;
use super::records::extension::Kind;

/// In AlterUserScramCredentials, a deletion with this mechanism ends the user's connections and deletes nothing.
pub const DISCONNECT_MECHANISM: i8 = 100;

impl Image {
    /// The serial of the latest disconnect of any user, or 0.
    pub fn last_disconnect(&self) -> u64 {
        self.last_disconnect
    }

    /// Whether the user has been disconnected since [`Image::last_disconnect`] returned `serial`.
    pub fn is_disconnected_since(&self, user: &str, serial: u64) -> bool {
        self.disconnects
            .get(user)
            .is_some_and(|last| *last > serial)
    }

    /// The record that ends the user's present connections.
    pub fn disconnect_record(&self, user: &str) -> MetadataRecord {
        record(user, self.last_disconnect + 1)
    }

    pub(super) fn replay_disconnect(&mut self, Disconnect { user, serial }: Disconnect) {
        self.disconnects.insert(user.into(), serial);
        self.last_disconnect = self.last_disconnect.max(serial);
    }

    pub(super) fn disconnect_records(&self) -> impl Iterator<Item = MetadataRecord> {
        let all = self.disconnects.iter();
        all.map(|(user, serial)| record(user, *serial))
    }
}

fn record(user: &str, serial: u64) -> MetadataRecord {
    let user = user.to_owned();
    Kind::Disconnect(Disconnect { user, serial }).into()
}
