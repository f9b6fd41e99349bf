//! `ottla doctor DIR --salvage TO`: a copy of a folder without what is damaged in it.

use std::fs;
use std::io::{self, IsTerminal};
use std::path::Path;
use std::process::ExitCode;

use ottla_base::progress::Progress;
use ottla_log::verify::{self, Copied, Offline};
use ottla_node::base::identity::Identity;

use super::DoctorError;

pub fn run(folder: &Path, to: &Path) -> ExitCode {
    let progress = Progress::new(io::stderr().is_terminal());
    let copied = copy(folder, to, &progress);
    progress.clear();
    match copied {
        Err(error) => {
            eprintln!("ottla: {error}");
            ExitCode::from(2)
        }
        Ok(copied) => {
            for gap in &copied.gaps {
                println!("LEFT OUT: {gap}");
            }
            let (rows, gaps, to) = (copied.rows, copied.gaps.len(), to.display());
            println!("{rows} rows copied to {to}, {gaps} corrupt ranges left out.");
            let remote = folder.join("remote");
            if remote.is_dir() {
                let remote = remote.display();
                println!(
                    "{remote} holds the tiered records and was not copied. Copy it to {to}/remote first."
                );
            }
            println!(
                "Start a broker with log.dirs={to} to serve them; it logs which offsets are lost."
            );
            ExitCode::SUCCESS
        }
    }
}

fn copy(folder: &Path, to: &Path, progress: &Progress) -> Result<Copied, DoctorError> {
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| DoctorError::Folder { path, source }
    };
    // Whose it is: without that nobody could start on the copy.
    let identity = Identity::read(folder)?;
    let database = Identity::database(folder);
    let _held = verify::hold(&database).map_err(|source| DoctorError::Locked {
        path: folder.to_owned(),
        source,
    })?;
    fs::create_dir_all(to).map_err(failed(to))?;
    if fs::read_dir(to).map_err(failed(to))?.next().is_some() {
        let source = io::Error::from(io::ErrorKind::DirectoryNotEmpty);
        return Err(failed(to)(source));
    }
    let mut failures = Vec::new();
    let Some(store) = Offline::open(&database, &mut failures) else {
        let source = io::Error::other(failures.join("; "));
        return Err(failed(&database)(source));
    };
    progress.expect(store.table_bytes() + store.payload_bytes());
    let target = Identity::database(to);
    let copied = store.copy_after_losses(identity.losses, &target, |bytes| progress.read(bytes));
    let copied = copied.map_err(|e| failed(to)(io::Error::other(e)))?;
    // The identity last: a copy that was cut short is no data folder.
    for entry in fs::read_dir(folder).map_err(failed(folder))? {
        let file = entry.map_err(failed(folder))?.path();
        if let (true, Some(name)) = (file.is_file(), file.file_name()) {
            fs::copy(&file, to.join(name)).map_err(failed(&file))?;
        }
    }
    Ok(copied)
}
