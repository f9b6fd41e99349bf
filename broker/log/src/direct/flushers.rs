//! Syncs several files at the same time. Each retention class has a blob file of its own.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use super::files::Handle;

/// A thread that syncs one file at a time. It ends when this is dropped.
struct Flusher {
    files: Sender<Arc<Handle>>,
    results: Receiver<io::Result<()>>,
}

impl Flusher {
    fn start() -> io::Result<Flusher> {
        let ((files, queue), (done, results)) = (channel::<Arc<Handle>>(), channel());
        let work = move || {
            queue
                .iter()
                .try_for_each(|file| done.send(file.file.sync_data()))
        };
        let thread = std::thread::Builder::new().name("log-sync-file".into());
        thread.spawn(work)?;
        Ok(Flusher { files, results })
    }
}

/// Threads are started when they are first needed.
#[derive(Default)]
pub(super) struct Flushers(Vec<Flusher>);

impl Flushers {
    /// Returns once every sync has ended, with one of the errors if there are any.
    pub fn sync<'a>(
        &mut self,
        files: &'a [Arc<Handle>],
    ) -> Result<(), (&'a Arc<Handle>, io::Error)> {
        let wanted = files.len().saturating_sub(1);
        // The caller syncs the files that get no thread.
        while self.0.len() < wanted
            && let Ok(flusher) = Flusher::start()
        {
            self.0.push(flusher);
        }
        let (others, own) = files.split_at(wanted.min(self.0.len()));
        for (file, flusher) in others.iter().zip(&self.0) {
            let _ = flusher.files.send(file.clone());
        }
        let sync = |file: &'a Arc<Handle>| file.file.sync_data().map_err(|error| (file, error));
        let mut result = own.iter().try_for_each(sync);
        for (file, flusher) in others.iter().zip(&self.0) {
            let synced = flusher.results.recv().map_err(io::Error::other).flatten();
            result = result.and(synced.map_err(|error| (file, error)));
        }
        result
    }
}
