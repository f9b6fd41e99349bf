//! Deletes the copies that abandoned attempts at a recovery have written. Beside a running original, such an attempt can
//! have aborted a transaction that the recovered log commits, and a later rebuild would prefer its objects.

use super::Result;
use super::history::is_generation_after;
use crate::{Bucket, Home, Index, ObjectName};

/// The data objects of all attempts at one recovery.
pub struct Attempts<'a> {
    bucket: &'a Bucket,
    objects: Vec<ObjectName>,
}

impl<'a> Attempts<'a> {
    /// Valid only if the partition is still not served afterwards, because a merge reuses its input's version and epoch.
    ///
    /// `epoch` is the recovery's, and excludes the objects of earlier ones. It is `None` if the directory has had no
    /// earlier one, because an attempt's epoch rises with the clock and with the moves in a running original.
    pub async fn list(
        bucket: &'a Bucket,
        home: Home,
        cluster: &str,
        epoch: Option<i32>,
    ) -> Result<Self> {
        let mut listing = bucket.listing(&home.directory(cluster), None);
        let mut objects = Vec::new();
        while let Some(page) = listing.next_page().await? {
            let names = page.iter().filter_map(|o| ObjectName::parse(home, &o.key));
            objects.extend(names.filter(|name| {
                !name.is_page
                    && name.stamp.version == 0
                    && epoch.is_none_or(|own| !is_generation_after(own, name.stamp.leader_epoch))
            }));
        }
        Ok(Attempts { bucket, objects })
    }

    /// Deletes those whose offsets the recovery's final index serves from other objects. Only an outage is an error: a
    /// sweep reports what the bucket refuses to delete.
    pub async fn delete_abandoned(self, index: &Index) -> Result<()> {
        for name in &self.objects {
            match self.delete_if_replaced(name, index).await {
                Err(error) if error.is_outage() => return Err(error),
                Err(error) => tracing::warn!(%error, "an object of an abandoned recovery is kept"),
                Ok(()) => {}
            }
        }
        Ok(())
    }

    async fn delete_if_replaced(&self, name: &ObjectName, index: &Index) -> Result<()> {
        let mut offset = name.start_offset;
        while offset < name.end_offset {
            let entry = index.object_at(self.bucket, offset).await?;
            let Some(other) = entry.filter(|entry| entry.name() != *name) else {
                return Ok(());
            };
            other.probe(self.bucket, index.home).await?;
            offset = other.end_offset;
        }
        self.bucket.delete(&[name.key(index.home)]).await
    }
}
