// A RocksDB FileSystem that forwards some file operations to files.rs. RocksDB's C API cannot define one.

#include <cstdint>
#include <memory>
#include <string>

#include "rocksdb/env.h"
#include "rocksdb/file_system.h"
#include "rocksdb/write_batch.h"

using namespace rocksdb;

// The C API's handles, which db/c.cc defines privately.
struct rocksdb_env_t {
  Env* rep;
  bool is_default;
};
struct rocksdb_writebatch_t {
  WriteBatch rep;
};

// Mirrors `Hooks` in ffi.rs. A hook reports a failure by calling ottla_set_status.
struct OttlaHooks {
  // Returns null if RocksDB is to create the file itself.
  const void* (*create)(const void* files, const char* path, const char* recycled, bool is_read_while_open, IOStatus*);
  void (*append)(const void* files, const void* file, uint64_t offset, const char* data, size_t size, IOStatus*);
  void (*sync)(const void* files, IOStatus*);
  void (*close)(const void* files, const void* file, uint64_t size, IOStatus*);
  void (*flushed)(const void* files, size_t size);
  bool (*may_delete)(const void* files, const char* path);
  void (*drop_file)(const void* file);
  void (*drop_files)(const void* files);
};

namespace {

using Files = std::shared_ptr<const void>;

// A blob record's header, its key and the head of its batch. RocksDB passes on the rest without buffering it.
constexpr size_t kBlobBufferBytes = 64;

class ForwardedFile final : public FSWritableFile {
 public:
  ForwardedFile(const OttlaHooks* hooks, Files files, const void* file)
      : hooks_(hooks), files_(std::move(files)), file_(file) {}
  ~ForwardedFile() override { hooks_->drop_file(file_); }

  using FSWritableFile::Append;
  IOStatus Append(const Slice& data, const IOOptions&, IODebugContext*) override {
    IOStatus status;
    hooks_->append(files_.get(), file_, size_, data.data(), data.size(), &status);
    if (status.ok()) size_ += data.size();
    return status;
  }

  IOStatus Sync(const IOOptions&, IODebugContext*) override {
    IOStatus status;
    hooks_->sync(files_.get(), &status);
    return status;
  }

  IOStatus Close(const IOOptions&, IODebugContext*) override {
    IOStatus status;
    hooks_->close(files_.get(), file_, size_, &status);
    return status;
  }

  IOStatus Flush(const IOOptions&, IODebugContext*) override { return IOStatus::OK(); }
  size_t GetRequiredBufferAlignment() const override { return kBlobBufferBytes; }
  bool IsSyncThreadSafe() const override { return true; }
  uint64_t GetFileSize(const IOOptions&, IODebugContext*) override { return size_; }

 private:
  const OttlaHooks* hooks_;
  Files files_;
  const void* file_;
  uint64_t size_ = 0;
};

// A blob file that a flush writes itself.
class FlushedFile final : public FSWritableFileOwnerWrapper {
 public:
  FlushedFile(const OttlaHooks* hooks, Files files, std::unique_ptr<FSWritableFile> file)
      : FSWritableFileOwnerWrapper(std::move(file)), hooks_(hooks), files_(std::move(files)) {}

  using FSWritableFileOwnerWrapper::Append;
  IOStatus Append(const Slice& data, const IOOptions& options, IODebugContext* debug) override {
    IOStatus status = target()->Append(data, options, debug);
    hooks_->flushed(files_.get(), data.size());
    return status;
  }

 private:
  const OttlaHooks* hooks_;
  Files files_;
};

class ForwardingFileSystem final : public FileSystemWrapper {
 public:
  ForwardingFileSystem(const OttlaHooks* hooks, const void* files)
      : FileSystemWrapper(FileSystem::Default()), hooks_(hooks), files_(files, hooks->drop_files) {}

  const char* Name() const override { return "OttlaFileSystem"; }

  IOStatus NewWritableFile(const std::string& path, const FileOptions& options, std::unique_ptr<FSWritableFile>* file,
                           IODebugContext* debug) override {
    IOStatus status = Create(path, nullptr, options, file);
    if (!status.ok() || *file) return status;
    status = target()->NewWritableFile(path, options, file, debug);
    if (status.ok() && path.ends_with(".blob")) *file = std::make_unique<FlushedFile>(hooks_, files_, std::move(*file));
    return status;
  }

  IOStatus ReuseWritableFile(const std::string& path, const std::string& recycled, const FileOptions& options,
                             std::unique_ptr<FSWritableFile>* file, IODebugContext* debug) override {
    IOStatus status = Create(path, recycled.c_str(), options, file);
    return status.ok() && !*file ? target()->ReuseWritableFile(path, recycled, options, file, debug) : status;
  }

  IOStatus DeleteFile(const std::string& path, const IOOptions& options, IODebugContext* debug) override {
    return hooks_->may_delete(files_.get(), path.c_str()) ? target()->DeleteFile(path, options, debug) : IOStatus::OK();
  }

 private:
  IOStatus Create(const std::string& path, const char* recycled, const FileOptions& options,
                  std::unique_ptr<FSWritableFile>* file) {
    // Flushes and compactions promise that their output has no readers yet. Direct write cannot.
    bool is_read_while_open =
        (options.open_contract | FileOpenContract::kNoReadersWhileOpenForWrite) != options.open_contract;
    IOStatus status;
    const void* created = hooks_->create(files_.get(), path.c_str(), recycled, is_read_while_open, &status);
    if (created && path.ends_with(".blob")) {
      // The caller sizes its buffer by this local variable. RocksDB's option would also apply to flushes.
      const_cast<FileOptions&>(options).writable_file_max_buffer_size = kBlobBufferBytes;
    }
    file->reset(created ? new ForwardedFile(hooks_, files_, created) : nullptr);
    return status;
  }

  const OttlaHooks* hooks_;
  Files files_;
};

}  // namespace

extern "C" {

rocksdb_env_t* ottla_new_env(const OttlaHooks* hooks, const void* files) noexcept {
  return new rocksdb_env_t{NewCompositeEnv(std::make_shared<ForwardingFileSystem>(hooks, files)).release(), false};
}

void ottla_set_status(IOStatus* status, const char* message, size_t size) noexcept {
  *status = IOStatus::IOError(Slice(message, size));
}

void ottla_assign_batch(rocksdb_writebatch_t* batch, const char* data, size_t size) noexcept {
  batch->rep = WriteBatch(std::string(data, size));
}
}
