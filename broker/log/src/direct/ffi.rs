//! Connects [`Files`] to `file_system.cc`.

#![allow(unsafe_code)]

use std::ffi::{CStr, OsStr, c_char, c_void};
use std::mem::ManuallyDrop;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr;
use std::sync::Arc;

use rocksdb::{Env, WriteBatch};

use super::files::{Files, Handle};

/// RocksDB's `IOStatus`.
type Status = *mut c_void;

/// The C++ side owns one reference to the `Files` and one to each `Handle`, and passes them until it drops them. All other
/// pointers are valid during the call.
#[repr(C)]
struct Hooks {
    create:
        unsafe extern "C" fn(&Files, *const c_char, *const c_char, bool, Status) -> *const Handle,
    append: unsafe extern "C" fn(&Files, *const Handle, u64, *const u8, usize, Status),
    sync: unsafe extern "C" fn(&Files, Status),
    close: unsafe extern "C" fn(&Files, &Handle, u64, Status),
    flushed: extern "C" fn(&Files, usize),
    may_delete: unsafe extern "C" fn(&Files, *const c_char) -> bool,
    drop_file: unsafe extern "C" fn(*const Handle),
    drop_files: unsafe extern "C" fn(*const Files),
}

static HOOKS: Hooks = Hooks {
    create,
    append,
    sync,
    close,
    flushed,
    may_delete,
    drop_file: release,
    drop_files: release,
};

unsafe extern "C" {
    fn ottla_new_env(hooks: *const c_void, files: *const c_void) -> *mut c_void;
    fn ottla_set_status(status: Status, message: *const u8, size: usize);
    fn ottla_assign_batch(batch: *mut c_void, data: *const u8, size: usize);
}

/// An environment whose file system calls `files`.
pub(super) fn environment(files: Arc<Files>) -> Env {
    let (hooks, files) = (ptr::from_ref(&HOOKS), Arc::into_raw(files));
    // SAFETY: the function returns a new `rocksdb_env_t`, which `Env` then owns.
    unsafe { Env::from_raw(ottla_new_env(hooks.cast(), files.cast()).cast()) }
}

/// Replaces the contents of a batch in place. A WAL filter has no column family handles to fill it with.
pub(super) fn assign(batch: &mut WriteBatch, encoded: &[u8]) {
    const { assert!(size_of::<WriteBatch>() == size_of::<*mut c_void>()) };
    // SAFETY: a `WriteBatch` consists of its pointer to a `rocksdb_writebatch_t`, and it is borrowed exclusively.
    unsafe {
        let batch = ptr::from_mut(batch).cast::<*mut c_void>().read();
        ottla_assign_batch(batch, encoded.as_ptr(), encoded.len());
    }
}

unsafe fn path<'a>(text: *const c_char) -> &'a Path {
    Path::new(OsStr::from_bytes(
        unsafe { CStr::from_ptr(text) }.to_bytes(),
    ))
}

unsafe fn report<T>(result: Result<T, String>, status: Status) -> Option<T> {
    let set = |error: String| unsafe { ottla_set_status(status, error.as_ptr(), error.len()) };
    result.map_err(set).ok()
}

unsafe extern "C" fn create(
    files: &Files,
    name: *const c_char,
    recycled: *const c_char,
    is_read_while_open: bool,
    status: Status,
) -> *const Handle {
    let created = unsafe {
        let recycled = (!recycled.is_null()).then(|| path(recycled));
        report(
            files.create(path(name), recycled, is_read_while_open),
            status,
        )
    };
    created.flatten().map_or(ptr::null(), Arc::into_raw)
}

unsafe extern "C" fn append(
    files: &Files,
    file: *const Handle,
    offset: u64,
    data: *const u8,
    size: usize,
    status: Status,
) {
    if size == 0 {
        return;
    }
    unsafe {
        let file = ManuallyDrop::new(Arc::from_raw(file));
        let data = std::slice::from_raw_parts(data, size);
        report(files.append(&file, offset, data), status);
    }
}

unsafe extern "C" fn sync(files: &Files, status: Status) {
    unsafe { report(files.sync(), status) };
}

unsafe extern "C" fn close(files: &Files, file: &Handle, size: u64, status: Status) {
    unsafe { report(files.close(file, size), status) };
}

extern "C" fn flushed(files: &Files, size: usize) {
    std::thread::sleep(files.pace.pause_after(size));
}

unsafe extern "C" fn may_delete(files: &Files, name: *const c_char) -> bool {
    files.may_delete(unsafe { path(name) })
}

unsafe extern "C" fn release<T>(shared: *const T) {
    drop(unsafe { Arc::from_raw(shared) });
}
