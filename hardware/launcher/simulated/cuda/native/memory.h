// The memory of a simulated GPU: bytes of the host, counted as torch's caching allocator counts those of a real one.
#pragma once

#include <ATen/ATen.h>
#include <c10/core/Allocator.h>
#include <c10/core/CPUAllocator.h>
#include <c10/core/impl/alloc_cpu.h>

#include <algorithm>
#include <atomic>
#include <cstdio>
#include <map>
#include <memory>
#include <mutex>
#include <string>
#include <unordered_set>

extern "C" bool twinclock_is_used;  // whether a real process would have a CUDA context by now; Python reads it

namespace twinclock {

using c10::Device;
using c10::DeviceIndex;
using c10::kCPU;
using c10::kCUDA;

constexpr int kMaxDevices = 128;
constexpr int64_t kBlockBytes = 512;      // allocations are rounded up to so many (c10's kMinBlockSize)
constexpr int64_t kSmallBytes = 1 << 20;  // the largest allocation of the small pool (c10's kSmallSize)

inline thread_local DeviceIndex current_device = 0;  // CUDA keeps one for each thread too
inline std::atomic<int> fused_depth = 0;             // of fused kernels, whose intermediate results are not counted
inline DeviceIndex num_devices = 0;                  // those that the process sees
inline int64_t capacity_bytes = 0;

// One entry of torch.cuda.memory_stats.
struct Stat {
  int64_t current, peak, allocated, freed;

  void add(int64_t amount) {
    current += amount;
    peak = std::max(peak, current);
    (amount > 0 ? allocated : freed) += std::abs(amount);
  }
};

struct Pool {
  Stat allocation, allocated_bytes, requested_bytes;
};

// What this process has of one GPU; allocator.py has the same fields. Memory stays reserved after it is freed, until
// the cache is emptied, and other processes on the GPU cannot have it.
struct Usage {
  Pool all, small_pool, large_pool;
  Stat reserved_bytes;
  int64_t limit_bytes, most_bytes, num_ooms;
  std::atomic<int64_t>* taken_bytes;  // reserved by all processes, in memory that they share

  void add(int64_t sign, int64_t size_bytes, int64_t requested_bytes) {
    for (Pool* pool : {&all, size_bytes <= kSmallBytes ? &small_pool : &large_pool}) {
      pool->allocation.add(sign);
      pool->allocated_bytes.add(sign * size_bytes);
      pool->requested_bytes.add(sign * requested_bytes);
    }
    most_bytes = std::max(most_bytes, all.allocated_bytes.current);
  }

  // Reserve what another allocation lacks, and return whether the GPU has room for it.
  bool reserve(int64_t size_bytes) {
    const int64_t needed_bytes = all.allocated_bytes.current + size_bytes;
    const int64_t more_bytes = needed_bytes - reserved_bytes.current;
    if (more_bytes <= 0) return true;
    if (needed_bytes > limit_bytes) return false;
    int64_t before_bytes = *taken_bytes;
    do {
      if (more_bytes > capacity_bytes - before_bytes) return false;
    } while (!taken_bytes->compare_exchange_weak(before_bytes, before_bytes + more_bytes));
    reserved_bytes.add(more_bytes);
    return true;
  }
};
inline Usage usages[kMaxDevices];

// A piece of the GPU's memory, which keeps the host's bytes that it stands for.
struct Piece {
  c10::Storage host;
  int64_t size_bytes;  // 0 if it is not counted
  DeviceIndex device;
};
inline std::mutex pieces_lock;
inline auto& pieces = *new std::unordered_set<Piece*>();  // never destroyed: tensors may outlive it

inline void free_piece(void* context) {
  const std::unique_ptr<Piece> piece(static_cast<Piece*>(context));
  if (piece->size_bytes == 0) return;
  std::lock_guard<std::mutex> guard(pieces_lock);
  usages[piece->device].add(-1, piece->size_bytes, piece->host.nbytes());
  pieces.erase(piece.get());
}

inline std::string in_units(int64_t size_bytes) {
  const bool is_large = size_bytes > (1 << 30);
  char text[40];
  std::snprintf(text, sizeof(text), "%.2f %s", size_bytes / (is_large ? 0x1p30 : 0x1p20), is_large ? "GiB" : "MiB");
  return text;
}

// Count an allocation as failed, and return CUDA's message.
inline std::string out_of_memory(int64_t size_bytes, DeviceIndex device) {
  auto& usage = usages[device];
  usage.num_ooms++;
  const int64_t own_bytes = usage.all.allocated_bytes.current;
  const int64_t others_bytes = *usage.taken_bytes - usage.reserved_bytes.current;
  auto words = c10::str(
      "CUDA out of memory. Tried to allocate ", in_units(size_bytes), ". GPU ", static_cast<int>(device),
      " has a total capacity of ", in_units(capacity_bytes), " of which ",
      in_units(capacity_bytes - others_bytes - own_bytes), " is free.");
  if (usage.limit_bytes < capacity_bytes) words += c10::str(" ", in_units(usage.limit_bytes), " allowed.");
  if (others_bytes > 0)
    words += c10::str(
        " Other ranks have ", in_units(others_bytes),
        " of it in use: give each rank its own GPU, with torch.cuda.set_device and with map_location in torch.load.");
  return words;
}

inline void check_device(DeviceIndex device) {
  constexpr int32_t kInvalidDevice = 101;  // cudaErrorInvalidDevice
  if (device >= num_devices)
    throw c10::AcceleratorError(
        {__func__, __FILE__, __LINE__}, kInvalidDevice,
        c10::str("CUDA error: invalid device ordinal (cuda:", +device, ", and this rank sees ", +num_devices, ")"));
}

// Let a piece take the GPU's memory, unless it does already. Throws torch.OutOfMemoryError if there is no room.
inline void count(Piece& piece) {
  const int64_t requested_bytes = piece.host.nbytes();
  if (piece.size_bytes > 0 || requested_bytes == 0) return;
  const int64_t size_bytes = (requested_bytes + kBlockBytes - 1) / kBlockBytes * kBlockBytes;
  std::lock_guard<std::mutex> guard(pieces_lock);
  auto& usage = usages[piece.device];
  if (!usage.reserve(size_bytes)) C10_THROW_ERROR(OutOfMemoryError, out_of_memory(size_bytes, piece.device));
  usage.add(1, piece.size_bytes = size_bytes, requested_bytes);
  pieces.insert(&piece);
}

// Take bytes of the host for the GPU's. They are counted at once, unless a fused kernel computes them.
inline c10::DataPtr claimed(const c10::Storage& host, Device device) {
  check_device(device.index());
  twinclock_is_used = true;
  std::unique_ptr<Piece> piece(new Piece{host, 0, device.index()});
  if (fused_depth == 0) count(*piece);
  return {const_cast<void*>(host.data()), piece.release(), &free_piece, device};
}

inline c10::Storage host_storage(size_t size_bytes) {
  auto* allocator = c10::GetCPUAllocator();
  return {c10::Storage::use_byte_size_t(), size_bytes, allocator->allocate(size_bytes), allocator, true};
}

struct GpuAllocator final : c10::Allocator {
  c10::DataPtr allocate(size_t size_bytes) override {
    return claimed(host_storage(size_bytes), Device(kCUDA, current_device));
  }
  void copy_data(void* to, const void* from, size_t size_bytes) const override {
    default_copy_data(to, from, size_bytes);
  }
};
inline GpuAllocator gpu_allocator;

// Pinned memory is the host's like any other; it is only remembered which it is.
inline std::mutex pinned_lock;
inline std::map<const void*, size_t> pinned;

inline void free_pinned(void* address) {
  {
    std::lock_guard<std::mutex> guard(pinned_lock);
    pinned.erase(address);
  }
  c10::free_cpu(address);
}

struct PinnedAllocator final : c10::Allocator {
  c10::DataPtr allocate(size_t size_bytes) override {
    const size_t taken_bytes = std::max<size_t>(size_bytes, 1);
    void* address = c10::alloc_cpu(taken_bytes);
    std::lock_guard<std::mutex> guard(pinned_lock);
    pinned[address] = taken_bytes;
    return {address, address, &free_pinned, Device(kCPU)};
  }
  c10::DeleterFnPtr raw_deleter() const override { return &free_pinned; }
  void copy_data(void* to, const void* from, size_t size_bytes) const override {
    default_copy_data(to, from, size_bytes);
  }
};
inline PinnedAllocator pinned_allocator;

inline bool is_pinned(const void* address) {
  std::lock_guard<std::mutex> guard(pinned_lock);
  auto next = pinned.upper_bound(address);
  if (next == pinned.begin()) return false;
  --next;
  return static_cast<const char*>(address) < static_cast<const char*>(next->first) + next->second;
}

}  // namespace twinclock
