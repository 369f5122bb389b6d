// One call of an operator on a simulated GPU: the CPU's kernel computes it, on tensors that share the bytes.
#pragma once

#include <ATen/core/dispatch/Dispatcher.h>
#include <c10/core/InferenceMode.h>
#include <torch/library.h>

#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "device.h"

extern "C" bool twinclock_is_forked;  // whether a rank has forked this process; Python sets it

namespace twinclock {

class Call {
 public:
  std::optional<Device> device;    // of the first tensor on a GPU; results go there
  std::optional<Device> stranger;  // another, of a tensor that is no scalar

  // Return a CPU's tensor of the same bytes; one that is the CPU's already as it is.
  at::Tensor lend(const at::Tensor& given) {
    if (!given.defined()) return given;
    if (!given.is_cuda()) {
      if (given.dim() > 0 && given.is_cpu()) stranger = given.device();
      kept_.push_back(given);
      return given;
    }
    for (const auto& loan : loans_)
      if (loan.given.is_same(given)) return loan.host;
    if (!device) device = given.device();
    if (given.dim() > 0 && given.device() != *device) stranger = given.device();
    auto host = shaped_as(given, lend(given.storage()), c10::DispatchKey::CPU);
    if (given.unsafeGetTensorImpl()->is_wrapped_number()) host.unsafeGetTensorImpl()->set_wrapped_number(true);
    loans_.push_back({given, host});
    return host;
  }

  c10::Storage lend(const c10::Storage& given) {
    if (given.device_type() != kCUDA) return given;
    for (const auto& [host, theirs] : storages_)
      if (theirs.is_alias_of(given)) return host;
    c10::DataPtr bytes(const_cast<void*>(given.data()), Device(kCPU));
    c10::Storage host(c10::Storage::use_byte_size_t(), given.nbytes(), std::move(bytes), c10::GetCPUAllocator(), true);
    storages_.emplace_back(host, given);
    return host;
  }

  // Give back what the kernel has written: bytes are there, but it may have changed shapes, sizes and storages.
  void give_back() {
    for (const auto& [given, host] : loans_) {
      auto* tensor = given.unsafeGetTensorImpl();
      if (lend(given.storage()).is_alias_of(host.storage())) {
        carry_size(host.storage().unsafeGetStorageImpl(), given.storage().unsafeGetStorageImpl());
      } else {
        tensor->set_storage_keep_dtype(on_gpu(host.storage()));
      }
      if (given.sizes() != host.sizes() || given.strides() != host.strides() ||
          given.storage_offset() != host.storage_offset())
        tensor->set_sizes_and_strides(host.sizes(), host.strides(), host.storage_offset());
    }
  }

  // Return a result of the kernel as a tensor on the GPU: one that was lent, a view of one, or a new one.
  at::Tensor on_gpu(const at::Tensor& result) {
    if (!result.defined() || result.is_cuda()) return result;
    for (const auto& loan : loans_)
      if (loan.host.is_same(result)) return loan.given;
    for (const auto& tensor : kept_)
      if (tensor.is_same(result)) return result;
    TORCH_CHECK_NOT_IMPLEMENTED(
        result.layout() == at::kStrided,
        "sparse tensors cannot lie on a simulated GPU: move the tensor to the CPU first, with .cpu()");
    auto storage = on_gpu(result.storage());
    std::optional<c10::InferenceMode> as_its_base;  // a view is an inference tensor if and only if its base is one
    for (const auto& loan : loans_)
      if (!as_its_base && loan.given.storage().is_alias_of(storage)) as_its_base.emplace(loan.given.is_inference());
    return shaped_as(result, std::move(storage), c10::DispatchKey::CUDA);
  }

 private:
  struct Loan {
    at::Tensor given, host;
  };

  static at::Tensor shaped_as(const at::Tensor& pattern, c10::Storage storage, c10::DispatchKey backend) {
    const auto lazy =
        c10::DispatchKeySet(c10::DispatchKey::Conjugate) | c10::DispatchKeySet(c10::DispatchKey::Negative);
    const auto keys = c10::DispatchKeySet(backend) | (pattern.key_set() & lazy);
    auto made = at::detail::make_tensor<c10::TensorImpl>(std::move(storage), keys, pattern.dtype());
    made.unsafeGetTensorImpl()->set_sizes_and_strides(pattern.sizes(), pattern.strides(), pattern.storage_offset());
    return made;
  }

  c10::Storage on_gpu(const c10::Storage& host) {
    for (const auto& [mine, theirs] : storages_)
      if (mine.is_alias_of(host)) return theirs;
    return {c10::Storage::use_byte_size_t(), host.nbytes(), claimed(host, *device), &gpu_allocator, true};
  }

  // The kernel has allocated other bytes for a storage, to make it larger or smaller: they are the GPU's now.
  void carry_size(c10::StorageImpl* host, c10::StorageImpl* given) {
    if (host->data() == given->data() && host->nbytes() == given->nbytes()) return;
    auto bytes = host->set_data_ptr(c10::DataPtr(nullptr, Device(kCPU)));
    const c10::Storage kept(
        c10::Storage::use_byte_size_t(), host->nbytes(), std::move(bytes), c10::GetCPUAllocator(), true);
    given->set_data_ptr_noswap(claimed(kept, *device));
    given->set_nbytes(host->nbytes());
    host->set_data_ptr_noswap(c10::DataPtr(const_cast<void*>(given->data()), Device(kCPU)));
  }

  std::vector<Loan> loans_;
  std::vector<at::Tensor> kept_;                               // of the CPU, handed on as they are
  std::vector<std::pair<c10::Storage, c10::Storage>> storages_;  // the CPU's, and the GPU's that it stands for
};

// Whether a real GPU's kernel takes tensors of the CPU, or of another GPU, beside its own.
inline bool takes_strangers(const std::string& name) {
  if (name == "aten::index") return true;  // but not index_select, index_add and the like
  for (const char* beginning :
       {"aten::copy_", "aten::_copy_from", "aten::index_put", "aten::_index_put", "aten::_unsafe_index",
        "aten::_foreach_copy", "aten::set_", "aten::_amp", "aten::_fused", "aten::resize", "aten::_ctc_loss"})
    if (name.rfind(beginning, 0) == 0) return true;
  return false;
}

// Refuse what the CPU computes and CUDA does not: cuBLAS multiplies no integers.
inline void check_dtype(const std::string& name, const c10::IValue& first) {
  if (!first.isTensor() || !first.toTensor().defined()) return;
  const auto dtype = first.toTensor().scalar_type();
  if (!at::isIntegralType(dtype, true)) return;
  static const std::map<std::string, const char*> kernels = {
      {"aten::mm", "addmm_cuda"},        {"aten::addmm", "addmm_cuda"},   {"aten::bmm", "baddbmm_cuda"},
      {"aten::baddbmm", "baddbmm_cuda"}, {"aten::mv", "addmv_impl_cuda"}, {"aten::addmv", "addmv_impl_cuda"},
      {"aten::dot", "dot"}};
  const auto found = kernels.find(name);
  TORCH_CHECK_NOT_IMPLEMENTED(found == kernels.end(), '"', found->second, "\" not implemented for '", dtype, "'");
}

template <typename Change>
void change_tensors(c10::IValue& value, Change change) {
  if (value.isTensor()) {
    value = change(value.toTensor());
  } else if (value.isTensorList()) {
    auto tensors = value.toTensorVector();
    for (auto& tensor : tensors) tensor = change(tensor);
    value = c10::IValue(c10::List<at::Tensor>(tensors));
  } else if (value.isOptionalTensorList()) {
    c10::List<std::optional<at::Tensor>> tensors;
    for (const auto& tensor : value.toOptionalTensorVector())
      tensors.push_back(tensor ? std::optional<at::Tensor>(change(*tensor)) : std::nullopt);
    value = c10::IValue(tensors);
  }
}

// The kernel of all operators but a few.
inline void compute(const c10::OperatorHandle& op, torch::jit::Stack* stack) {
  const auto& schema = op.schema();
  const auto& name = op.operator_name().name;
  const size_t num_arguments = schema.arguments().size(), begin = stack->size() - num_arguments;
  TORCH_CHECK(!twinclock_is_forked, "CUDA error: initialization error (a forked process cannot use its parent's GPU)");
  TORCH_CHECK_NOT_IMPLEMENTED(
      op.hasComputedKernelForDispatchKey(c10::DispatchKey::CPU), name,
      " cannot run on a simulated GPU, because torch has no kernel for the CPU that computes its values: take the "
      "script's path without it");
  if (num_arguments > 0) check_dtype(name, (*stack)[begin]);
  Call call;
  c10::IValue* generator = nullptr;
  std::optional<Device> wanted;  // what the call names as the device of its result
  bool writes = false;
  for (size_t i = 0; i < num_arguments; i++) {
    auto& value = (*stack)[begin + i];
    const auto* alias = schema.arguments()[i].alias_info();
    writes |= alias != nullptr && alias->isWrite();
    if (value.isStorage()) {
      value = c10::IValue(call.lend(value.toStorage()));
    } else if (value.isDevice()) {
      wanted = value.toDevice();
      if (wanted->is_cuda()) value = c10::IValue(Device(kCPU));
    } else if (value.isGenerator() || (value.isNone() && schema.arguments()[i].name() == "generator")) {
      generator = &value;
    } else {
      change_tensors(value, [&](const at::Tensor& tensor) { return call.lend(tensor); });
    }
  }
  TORCH_CHECK(
      !call.stranger || !call.device || takes_strangers(name),
      "Expected all tensors to be on the same device, but found at least two devices, ", *call.device, " and ",
      call.stranger.value_or(Device(kCPU)), "! (when checking arguments of ", name, ")");
  if (wanted && wanted->is_cuda()) call.device = wanted->has_index() ? *wanted : Device(kCUDA, current_device);
  TORCH_CHECK(call.device || !generator, "Expected a 'cpu' device type for generator but found 'cuda'");
  if (!call.device) call.device = Device(kCUDA, current_device);
  check_device(call.device->index());
  twinclock_is_used = true;
  std::optional<Draw> draw;
  if (generator || op.hasTag(at::Tag::nondeterministic_seeded)) draw.emplace(generator, call.device->index());
  op.redispatchBoxed(c10::DispatchKeySet(c10::DispatchKey::CPU), stack);
  draw.reset();
  if (writes) call.give_back();
  if (wanted && !wanted->is_cuda()) return;
  for (size_t i = stack->size() - schema.returns().size(); i < stack->size(); i++)
    change_tensors((*stack)[i], [&](const at::Tensor& tensor) { return call.on_gpu(tensor); });
}

}  // namespace twinclock
