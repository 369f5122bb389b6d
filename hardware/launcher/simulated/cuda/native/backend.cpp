// A backend for CUDA's dispatch key: tensors are truly on "cuda" for autograd, DistributedDataParallel, DTensor and
// whatever else asks, their bytes are the host's, and the CPU computes. The CPU build of torch leaves this key empty.
// In a CUDA build, every kernel of ATen under it is replaced.
#include <cstring>
#include <memory>

#include "call.h"
#include "fused.h"

namespace twinclock {
namespace {

std::unique_ptr<torch::Library> aten, others;

// Whether the CPU can compute an operator for the GPU. Others torch makes of these by itself, and views of composites.
bool is_computed_here(const c10::OperatorHandle& op) {
  const auto& name = op.operator_name().name;
  if (name.rfind("aten::", 0) != 0) return false;
  if (op.hasKernelForDispatchKey(c10::DispatchKey::CUDA)) return true;  // a real kernel must never get the host's bytes
  if (name == "aten::_pin_memory" || name == "aten::is_pinned" || name == "aten::record_stream") return false;
  if (name == "aten::_pack_padded_sequence") return false;  // torch's own code leaves its batch sizes on the CPU
  if (op.hasKernelForDispatchKey(c10::DispatchKey::CPU)) return true;
  for (const auto& argument : op.schema().arguments())
    if (argument.alias_info() != nullptr && !argument.alias_info()->isWrite()) return false;
  return op.hasKernelForDispatchKey(c10::DispatchKey::CompositeExplicitAutograd) ||
      op.hasKernelForDispatchKey(c10::DispatchKey::CompositeExplicitAutogradNonFunctional);
}

struct NoWarnings final : c10::WarningHandler {
  void process(const c10::Warning&) override {}
};

void register_kernels() {
  NoWarnings silent;  // about kernels that are replaced
  const c10::WarningUtils::WarningHandlerGuard guard(&silent);
  const auto key = c10::DispatchKey::CUDA;
  aten = std::make_unique<torch::Library>(torch::Library::IMPL, "aten", key, __FILE__, __LINE__);
  others = std::make_unique<torch::Library>(torch::Library::IMPL, "_", key, __FILE__, __LINE__);
  others->fallback(torch::CppFunction::makeFromBoxedFunction<&compute>());
  for (const auto& name : c10::Dispatcher::singleton().getAllOpNames()) {
    const auto op = c10::Dispatcher::singleton().findSchema(name);
    if (!op || !is_computed_here(*op)) continue;
    const auto overload = name.overload_name.empty() ? "" : "." + name.overload_name;
    aten->impl((name.name.substr(6) + overload).c_str(), torch::CppFunction::makeFromBoxedFunction<&compute>());
  }
  aten->impl("_fused_sdp_choice", &choose_attention);
  aten->impl("_softmax", &widening<at::_softmax>);
  aten->impl("_log_softmax", &widening<at::_log_softmax>);
  aten->impl("_softmax_backward_data", &narrowing<at::_softmax_backward_data>);
  aten->impl("_log_softmax_backward_data", &narrowing<at::_log_softmax_backward_data>);
}

}  // namespace
}  // namespace twinclock

// What library.py calls.
extern "C" {

bool twinclock_is_used = false, twinclock_is_forked = false;
int twinclock_capability = 0;

void twinclock_load() {
  twinclock::replace_hooks();
  c10::SetAllocator(c10::kCUDA, &twinclock::gpu_allocator);
  twinclock::register_kernels();
}

void twinclock_show(int num_devices, int64_t memory_bytes) {
  static const c10::impl::DeviceGuardImplRegistrar guard(c10::kCUDA, new twinclock::Guard());
  twinclock::num_devices = static_cast<c10::DeviceIndex>(num_devices);
  twinclock::capacity_bytes = memory_bytes;
  static std::atomic<int64_t> unshared[twinclock::kMaxDevices];
  for (int device = 0; device < num_devices; device++) {
    twinclock::usages[device].limit_bytes = memory_bytes;
    twinclock::usages[device].taken_bytes = &unshared[device];
  }
}

int twinclock_device() { return twinclock::current_device; }

void twinclock_set_device(int device) {
  twinclock_is_used = true;
  twinclock::current_device = static_cast<c10::DeviceIndex>(device);
}

twinclock::Usage* twinclock_usage(int device) { return &twinclock::usages[device]; }

// Make a generator that Python has created the default one of its GPU.
void twinclock_adopt(c10::GeneratorImpl* generator) {
  twinclock::default_generator(generator->device().index()) =
      at::Generator(c10::intrusive_ptr<c10::GeneratorImpl>::reclaim_copy(generator));
}

void twinclock_fuse(int change) { twinclock::fused_depth += change; }

// Count a storage that a fused kernel has computed and now writes. Return null, or why there is no room.
const char* twinclock_store(c10::StorageImpl* storage) {
  thread_local std::string words;
  try {
    if (auto* piece = storage->data_ptr().cast_context<twinclock::Piece>(&twinclock::free_piece))
      twinclock::count(*piece);
  } catch (const c10::Error& error) {
    return (words = error.what_without_backtrace()).c_str();
  }
  return nullptr;
}

void twinclock_empty_cache(int device) {
  std::lock_guard<std::mutex> guard(twinclock::pieces_lock);
  auto& usage = twinclock::usages[device];
  const int64_t cached_bytes = usage.reserved_bytes.current - usage.all.allocated_bytes.current;
  *usage.taken_bytes -= cached_bytes;
  usage.reserved_bytes.add(-cached_bytes);
}

// Write device, address, bytes and requested bytes of at most `room` allocations, and return how many were written.
int64_t twinclock_pieces(int64_t (*rows)[4], int64_t room) {
  std::lock_guard<std::mutex> guard(twinclock::pieces_lock);
  int64_t count = 0;
  for (const auto* piece : twinclock::pieces) {
    if (count == room) break;
    auto& row = rows[count++];
    row[0] = piece->device, row[1] = reinterpret_cast<int64_t>(piece->host.data());
    row[2] = piece->size_bytes, row[3] = piece->host.nbytes();
  }
  return count;
}

// Return CUDA's message about an allocation that does not fit.
const char* twinclock_out_of_memory(int64_t size_bytes, int device) {
  thread_local std::string words;
  return (words = twinclock::out_of_memory(size_bytes, device)).c_str();
}

// Resize a storage on the GPU, which torch does in a way of its own for each device. Return null, or why there is no
// room: an exception would end the process, since ctypes cannot catch it.
const char* twinclock_resize(void* storage, int64_t size_bytes) {
  thread_local std::string words;
  auto* given = static_cast<c10::StorageImpl*>(storage);
  try {
    const auto host = twinclock::host_storage(size_bytes);
    auto bytes = twinclock::claimed(host, given->device());
    if (const auto kept_bytes = std::min<size_t>(size_bytes, given->nbytes()))
      std::memcpy(bytes.get(), given->data(), kept_bytes);
    given->set_data_ptr_noswap(std::move(bytes));
    given->set_nbytes(static_cast<size_t>(size_bytes));
  } catch (const c10::Error& error) {
    return (words = error.what_without_backtrace()).c_str();
  }
  return nullptr;
}
}
