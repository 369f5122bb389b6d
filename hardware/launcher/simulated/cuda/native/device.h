// What torch asks of CUDA as a device: how many there are, which is current, its generators and streams.
// Streams have no meaning here: the launcher simulates them, and values are computed as they are issued.
#pragma once

#include <ATen/detail/CUDAHooksInterface.h>
#include <c10/core/impl/DeviceGuardImplInterface.h>
#include <torch/csrc/distributed/c10d/reducer_timer.hpp>

#include "generator.h"

namespace c10d {
namespace {
// DistributedDataParallel wants one for its statistics, which nobody reads here.
struct NoTimer final : Timer {
  explicit NoTimer(c10::Device) {}
  std::optional<int64_t> measureDifference(Event, Event) override { return std::nullopt; }
};
C10_REGISTER_TYPED_CLASS_WITH_PRIORITY(TimerRegistry, c10::kCUDA, c10::REGISTRY_PREFERRED, NoTimer)
}  // namespace
}  // namespace c10d

namespace twinclock {

inline DeviceIndex exchange_device(DeviceIndex device) {
  const DeviceIndex before = current_device;
  if (device >= 0) current_device = device;
  return before;
}

struct Guard final : c10::impl::DeviceGuardImplInterface {
  static constexpr c10::DeviceType static_type = kCUDA;

  c10::DeviceType type() const override { return kCUDA; }
  Device exchangeDevice(Device device) const override { return {kCUDA, exchange_device(device.index())}; }
  Device getDevice() const override { return {kCUDA, current_device}; }
  void setDevice(Device device) const override { exchange_device(device.index()); }
  void uncheckedSetDevice(Device device) const noexcept override { exchange_device(device.index()); }
  DeviceIndex deviceCount() const noexcept override {
    return std::max<DeviceIndex>(num_devices, 1);  // where there is none FakeTensorMode puts a guard of its own here
  }

  c10::Stream getStream(Device device) const override {
    return c10::Stream(c10::Stream::DEFAULT, device.has_index() ? device : getDevice());
  }
  c10::Stream getDefaultStream(Device device) const override { return getStream(device); }
  c10::Stream getStreamFromGlobalPool(Device device, bool) const override { return getStream(device); }
  c10::Stream getNewStream(Device device, int) const override { return getStream(device); }
  c10::Stream exchangeStream(c10::Stream stream) const override { return getStream(stream.device()); }
  void record(void**, const c10::Stream&, const DeviceIndex, const c10::EventFlag) const override {}
  void block(void*, const c10::Stream&) const override {}
  bool queryEvent(void*) const override { return true; }
  bool queryStream(const c10::Stream&) const override { return true; }
  void synchronizeStream(const c10::Stream&) const override {}
  void synchronizeEvent(void*) const override {}
  void synchronizeDevice(const DeviceIndex) const override {}
  void recordDataPtrOnStream(const c10::DataPtr&, const c10::Stream&) const override {}
};

struct Hooks final : at::CUDAHooksInterface {
  explicit Hooks(at::CUDAHooksArgs) {}

  void init() const override {}
  bool isBuilt() const override { return true; }
  bool isAvailable() const override { return num_devices > 0; }
  bool hasCUDA() const override { return num_devices > 0; }
  bool hasPrimaryContext(DeviceIndex) const override { return twinclock_is_used; }
  DeviceIndex deviceCount() const override { return num_devices; }
  int getNumGPUs() const override { return num_devices; }
  DeviceIndex current_device() const override { return twinclock::current_device; }
  DeviceIndex getCurrentDevice() const override { return twinclock::current_device; }
  void setCurrentDevice(DeviceIndex device) const override { exchange_device(device); }
  DeviceIndex exchangeDevice(DeviceIndex device) const override { return exchange_device(device); }
  DeviceIndex maybeExchangeDevice(DeviceIndex device) const override { return exchange_device(device); }
  Device getDeviceFromPtr(void*) const override { return {kCUDA, twinclock::current_device}; }
  bool isPinnedPtr(const void* address) const override { return is_pinned(address); }
  at::Allocator* getPinnedMemoryAllocator() const override { return &pinned_allocator; }
  at::Allocator* getCUDADeviceAllocator() const override { return &gpu_allocator; }
  const at::Generator& getDefaultGenerator(DeviceIndex index) const override { return default_generator(index); }
  at::Generator getNewGenerator(DeviceIndex index) const override { return at::make_generator<GpuGenerator>(index); }
  void deviceSynchronize(DeviceIndex) const override {}
};

// Torch makes its hooks once, and keeps them where nobody can put others. Ours are no larger, and are made anew where
// those lie. A library that registers hooks as CUDA's own does, and is loaded before `import torch`, comes too late
// (tried with torch 2.13).
static_assert(sizeof(Hooks) == sizeof(at::CUDAHooksInterface));
inline void replace_hooks() {
  new (const_cast<at::CUDAHooksInterface*>(&at::detail::getCUDAHooks())) Hooks(at::CUDAHooksArgs{});
}

}  // namespace twinclock
