// Operators that torch has for CUDA alone, or with other arguments there; their values are the CPU's.
#pragma once

#include <ATen/SDPBackend.h>
#include <ATen/native/transformers/attention.h>
#include <torch/version.h>

#include "call.h"

extern "C" int twinclock_capability;  // 90 for compute capability 9.0; Python sets it

namespace twinclock {

using at::Tensor;

// The arguments of scaled_dot_product_attention, and which kernels take them (torch's cuda/sdp_utils.cpp).
// Tensors without values are asked about too: no operator is called.
struct Attention {
  const Tensor &query, &key, &value;
  const std::optional<Tensor>& mask;
  bool is_causal, groups_queries;

  bool is_half() const {
    return query.scalar_type() == at::kHalf || (query.scalar_type() == at::kBFloat16 && twinclock_capability >= 80);
  }

  bool is_dense(bool may_group) const {
    for (const auto* tensor : {&query, &key, &value})
      if (tensor->is_nested() || tensor->dim() != 4 || tensor->stride(-1) != 1 || tensor->numel() == 0 ||
          tensor->size(0) != query.size(0))
        return false;
    const bool groups = may_group && groups_queries && query.size(1) % key.size(1) == 0;
    return key.size(1) == value.size(1) && (groups || query.size(1) == key.size(1)) && query.size(3) == key.size(3);
  }

  bool has_heads(int64_t multiple, int64_t most) const {
    return query.size(3) % multiple == 0 && value.size(3) % multiple == 0 &&
        std::max(query.size(3), value.size(3)) <= most;
  }

  bool fits(at::SDPBackend backend) const {
    const auto& context = at::globalContext();
    const bool has_rows = !mask || mask->dim() == 0 || mask->stride(-1) == 1;
    switch (backend) {
      case at::SDPBackend::flash_attention:
        return context.userEnabledFlashSDP() && twinclock_capability >= 80 && is_half() && !mask && is_dense(true) &&
            has_heads(1, 256) && query.size(3) == value.size(3) && (!is_causal || query.size(2) == key.size(2));
      case at::SDPBackend::cudnn_attention:
        return context.userEnabledCuDNNSDP() && twinclock_capability >= 80 && is_half() && is_dense(true) &&
            has_heads(8, twinclock_capability == 90 ? 256 : 128) && key.size(2) > 1 && has_rows &&
            (!mask || (!mask->requires_grad() && mask->dim() >= 2));
      case at::SDPBackend::efficient_attention:
        return context.userEnabledMemEfficientSDP() && (is_half() || query.scalar_type() == at::kFloat) &&
            is_dense(TORCH_VERSION_MINOR >= 14) && has_heads(is_half() ? 8 : 4, 1 << 16) && has_rows;
      default:
        return backend == at::SDPBackend::math && context.userEnabledMathSDP();
    }
  }
};

inline int64_t choose_attention(
    const Tensor& query, const Tensor& key, const Tensor& value, const std::optional<Tensor>& mask, double,
    bool is_causal, std::optional<double>, bool groups_queries) {
  const Attention attention{query, key, value, mask, is_causal, groups_queries};
  for (const auto backend : at::globalContext().sDPPriorityOrder())
    if (attention.fits(backend)) return static_cast<int64_t>(backend);
  TORCH_CHECK(false, "No available kernel. Aborting execution.");
}

// Under autocast CUDA's softmax reads halves and writes floats, which the CPU's refuses.
template <Tensor (*softmax)(const Tensor&, int64_t, bool)>
Tensor widening(const Tensor& input, int64_t dim, bool to_float) {
  Call call;
  const auto host = call.lend(input);
  return call.on_gpu(softmax(to_float ? host.to(at::kFloat) : host, dim, false));
}

template <Tensor (*backward)(const Tensor&, const Tensor&, int64_t, at::ScalarType)>
Tensor narrowing(const Tensor& grad, const Tensor& output, int64_t dim, at::ScalarType input) {
  Call call;
  const auto host = call.lend(grad);
  return call.on_gpu(backward(host, call.lend(output), dim, grad.scalar_type()).to(input));
}

}  // namespace twinclock

namespace at::native {
REGISTER_CUDA_DISPATCH(_fused_sdp_choice_stub, &twinclock::choose_attention)
}
