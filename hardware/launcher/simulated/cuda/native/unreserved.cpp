// An allocator for `twinclock launch --fake`, whose large tensors are never written. They take address space alone,
// which Linux does not count against the machine's memory, so a tensor may be larger than that.
#include <c10/core/CPUAllocator.h>
#include <sys/mman.h>

namespace {

constexpr size_t kLargeBytes = 1 << 20;  // smaller tensors come from torch's own allocator

struct Mapping {
  void* address;
  size_t size_bytes;
};

void unmap(void* context) {
  auto* mapping = static_cast<Mapping*>(context);
  munmap(mapping->address, mapping->size_bytes);
  delete mapping;
}

struct UnreservedAllocator final : c10::Allocator {
  c10::DataPtr allocate(size_t size_bytes) override {
    const int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE;
    void* address = size_bytes < kLargeBytes ? MAP_FAILED : mmap(nullptr, size_bytes, PROT_READ | PROT_WRITE, flags, -1, 0);
    if (address == MAP_FAILED) return c10::GetDefaultCPUAllocator()->allocate(size_bytes);
    return {address, new Mapping{address, size_bytes}, &unmap, c10::Device(c10::kCPU)};
  }
  void copy_data(void* to, const void* from, size_t size_bytes) const override {
    default_copy_data(to, from, size_bytes);
  }
};

}  // namespace

extern "C" void twinclock_reserve_nothing() {
  static UnreservedAllocator allocator;
  c10::SetCPUAllocator(&allocator, 1);
}
