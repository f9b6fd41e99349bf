// An iterator that returns references to blobs instead of reading them. RocksDB's public API has none.
//
// It uses only virtual and out-of-line functions of RocksDB's internal classes, whose layout depends on build flags.

#include <algorithm>
#include <cstdint>
#include <string>

#include "db/arena_wrapped_db_iter.h"
#include "db/column_family.h"
#include "db/db_impl/db_impl.h"

using namespace rocksdb;

// The C API's handles, which db/c.cc defines privately.
struct rocksdb_iterator_t {
  Iterator* rep;
};
struct rocksdb_column_family_handle_t {
  ColumnFamilyHandle* rep;
  bool immortal;
};

namespace {

struct Bounds {
  std::string lower_key, upper_key;
  Slice lower = lower_key, upper = upper_key;
};

}  // namespace

// A sequence number of UINT64_MAX selects the current state.
extern "C" rocksdb_iterator_t* ottla_new_rows(rocksdb_column_family_handle_t* handle, const char* lower,
                                              size_t lower_size, const char* upper, size_t upper_size,
                                              uint64_t sequence) noexcept {
  auto* family = static_cast<ColumnFamilyHandleImpl*>(handle->rep);
  auto* bounds = new Bounds{{lower, lower_size}, {upper, upper_size}};
  ReadOptions options(Env::IOActivity::kDBIterator);
  options.iterate_lower_bound = &bounds->lower;
  options.iterate_upper_bound = &bounds->upper;
  DBImpl* db = family->db();
  Iterator* rows = db->NewIteratorImpl(options, family, family->cfd()->GetReferencedSuperVersion(db),
                                       std::min(sequence, kMaxSequenceNumber), /*read_callback=*/nullptr,
                                       /*expose_blob_index=*/true, /*allow_refresh=*/false);
  rows->RegisterCleanup([](void* owned, void*) { delete static_cast<Bounds*>(owned); }, bounds, nullptr);
  return new rocksdb_iterator_t{rows};
}
