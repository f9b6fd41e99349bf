//! A file of `user=password` lines, which is read again while the process runs.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// A login reads the file again if it was last read this long ago.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// Reads a Java properties file. The error must not quote the file.
pub type ReadProperties = fn(&Path) -> Result<Vec<(String, String)>, String>;

pub(super) struct PasswordFile {
    path: PathBuf,
    read: ReadProperties,
    state: Mutex<State>,
}

struct State {
    passwords: HashMap<String, String>,
    read_at: Instant,
    is_failing: bool,
}

impl PasswordFile {
    pub fn open(path: &Path, read: ReadProperties) -> Result<Arc<PasswordFile>, String> {
        let passwords = read(path).map_err(|e| format!("{}: {e}", path.display()))?;
        if passwords.is_empty() {
            tracing::warn!("{} is empty, so no user can log in", path.display());
        }
        let state = State {
            passwords: passwords.into_iter().collect(),
            read_at: Instant::now(),
            is_failing: false,
        };
        Ok(Arc::new(PasswordFile {
            path: path.to_owned(),
            read,
            state: Mutex::new(state),
        }))
    }

    pub async fn password_of(self: &Arc<Self>, user: &str) -> Option<String> {
        if self.claim_reload() {
            let file = self.clone();
            // If the runtime is shutting down, the passwords stay as they are.
            let _ = tokio::task::spawn_blocking(move || file.reload()).await;
        }
        self.state().passwords.get(user).cloned()
    }

    fn claim_reload(&self) -> bool {
        let mut state = self.state();
        let is_due = state.read_at.elapsed() >= FRESH_FOR;
        if is_due {
            state.read_at = Instant::now();
        }
        is_due
    }

    fn reload(&self) {
        let (read, path) = ((self.read)(&self.path), self.path.display());
        let mut state = self.state();
        let was_failing = std::mem::replace(&mut state.is_failing, read.is_err());
        match read.map(HashMap::from_iter) {
            Ok(passwords) if passwords != state.passwords => {
                tracing::info!(users = passwords.len(), "reloaded {path}");
                state.passwords = passwords;
            }
            Err(error) if !was_failing => {
                tracing::warn!("failed to reload {path}; keeping the previous passwords: {error}");
            }
            _ => {}
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("never poisoned")
    }
}
