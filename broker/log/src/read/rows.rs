//! The iterator of `rows.cc`.

#![allow(unsafe_code)]

use std::ffi::{CStr, c_char, c_void};
use std::marker::PhantomData;
use std::ops::Range;
use std::{ptr, slice};

use rocksdb::AsColumnFamilyRef;
use rust_librocksdb_sys as ffi;

use crate::blob::Reference;
use crate::lifetime::Class;
use crate::rocks::Database;

unsafe extern "C" {
    fn ottla_new_rows(
        family: *mut c_void,
        lower: *const u8,
        lower_size: usize,
        upper: *const u8,
        upper_size: usize,
        sequence: u64,
    ) -> *mut c_void;
}

pub(super) enum Value<'a> {
    Inline(&'a [u8]),
    Blob(Reference),
}

impl Value<'_> {
    pub(super) fn size(&self) -> usize {
        match self {
            Value::Inline(batch) => batch.len(),
            Value::Blob(reference) => reference.size as usize,
        }
    }
}

/// Iterates over batches without reading blob files. The files that it refers to are not deleted before it is dropped.
pub(super) struct Rows<'a> {
    raw: *mut ffi::rocksdb_iterator_t,
    db: PhantomData<&'a Database>,
}

// SAFETY of all calls below: `raw` is a live iterator of a database that outlives `self`, and slices are valid for the call.
impl<'a> Rows<'a> {
    /// `sequence` is that of a snapshot, which the caller keeps.
    pub(super) fn new(
        db: &'a Database,
        class: Class,
        Range { start, end }: Range<&[u8]>,
        sequence: Option<u64>,
    ) -> Rows<'a> {
        let family = db.family(class.name());
        let raw = unsafe {
            ottla_new_rows(
                family.inner().cast(),
                start.as_ptr(),
                start.len(),
                end.as_ptr(),
                end.len(),
                sequence.unwrap_or(u64::MAX),
            )
        };
        let (raw, db) = (raw.cast(), PhantomData);
        Rows { raw, db }
    }

    pub(super) fn seek(&mut self, key: &[u8]) {
        unsafe { ffi::rocksdb_iter_seek(self.raw, key.as_ptr().cast(), key.len()) }
    }

    pub(super) fn seek_for_prev(&mut self, key: &[u8]) {
        unsafe { ffi::rocksdb_iter_seek_for_prev(self.raw, key.as_ptr().cast(), key.len()) }
    }

    pub(super) fn advance(&mut self) {
        if self.is_valid() {
            unsafe { ffi::rocksdb_iter_next(self.raw) }
        }
    }

    pub(super) fn is_valid(&self) -> bool {
        unsafe { ffi::rocksdb_iter_valid(self.raw) != 0 }
    }

    pub(super) fn item(&self) -> Option<(&[u8], Value<'_>)> {
        if !self.is_valid() {
            return None;
        }
        let (mut key_size, mut value_size) = (0, 0);
        // SAFETY: both stay valid until the iterator moves, which needs `&mut self`.
        let (key, value) = unsafe {
            let key = ffi::rocksdb_iter_key(self.raw, &raw mut key_size);
            let value = ffi::rocksdb_iter_value(self.raw, &raw mut value_size);
            (
                slice::from_raw_parts(key.cast(), key_size),
                slice::from_raw_parts(value.cast(), value_size),
            )
        };
        // A batch's header alone is longer than any reference.
        let reference = Reference::parse(value);
        Some((key, reference.map_or(Value::Inline(value), Value::Blob)))
    }

    pub(super) fn status(&self) -> Result<(), String> {
        let mut error: *mut c_char = ptr::null_mut();
        unsafe { ffi::rocksdb_iter_get_error(self.raw, &raw mut error) };
        if error.is_null() {
            return Ok(());
        }
        // SAFETY: RocksDB allocated this C string for the caller.
        unsafe {
            let text = CStr::from_ptr(error).to_string_lossy().into_owned();
            ffi::rocksdb_free(error.cast());
            Err(text)
        }
    }
}

impl Drop for Rows<'_> {
    fn drop(&mut self) {
        unsafe { ffi::rocksdb_iter_destroy(self.raw) }
    }
}
