// The random numbers of simulated GPUs. As with CUDA's Philox generator, the state is a seed and an offset, and what an
// operator draws depends on these two alone. DTensor gives each shard its own numbers by moving the offset.
// The numbers themselves are not CUDA's: the CPU's kernels draw them from a Mersenne twister that the state fills.
#pragma once

#include <ATen/CPUGeneratorImpl.h>
#include <ATen/EmptyTensor.h>
#include <ATen/core/ivalue.h>

#include <cstring>

#include "memory.h"

namespace twinclock {

// Methods and messages are those of torch's CUDAGeneratorImpl.cpp.
class GpuGenerator final : public c10::GeneratorImpl {
 public:
  struct State {
    uint64_t seed = c10::default_rng_seed_val, offset = 0;
  };
  static constexpr uint64_t kStep = 4;  // offsets are multiples of it

  explicit GpuGenerator(DeviceIndex index, std::shared_ptr<State> state = std::make_shared<State>())
      : GeneratorImpl({kCUDA, index < 0 ? current_device : index}, c10::DispatchKeySet(c10::DispatchKey::CUDA)),
        state_(std::move(state)) {}

  uint64_t current_seed() const override { return state_->seed; }
  uint64_t get_offset() const override { return state_->offset; }
  void set_current_seed(uint64_t seed) override { *state_ = {seed, 0}; }

  void set_offset(uint64_t offset) override {
    TORCH_CHECK(offset % kStep == 0, "offset must be a multiple of 4");
    state_->offset = offset;
  }

  uint64_t seed() override {
    set_current_seed(c10::detail::getNonDeterministicRandom(true));
    return current_seed();
  }

  c10::intrusive_ptr<c10::TensorImpl> get_state() const override {
    at::Tensor bytes = at::detail::empty_cpu({sizeof(State)}, at::kByte);
    std::memcpy(bytes.data_ptr(), state_.get(), sizeof(State));
    return bytes.getIntrusivePtr();
  }

  void set_state(const c10::TensorImpl& bytes) override {
    at::detail::check_rng_state(bytes);
    State given;
    TORCH_CHECK(bytes.numel() == sizeof(State) || bytes.numel() == sizeof(given.seed), "RNG state is wrong size");
    std::memcpy(&given, bytes.data(), bytes.numel());
    set_offset(given.offset);
    state_->seed = given.seed;
  }

  void graphsafe_set_state(const c10::intrusive_ptr<GeneratorImpl>& other) override {
    const auto* ours = dynamic_cast<GpuGenerator*>(other.get());
    TORCH_CHECK(ours, "Expected a CUDA Generator");
    state_ = ours->state_;
  }

  c10::intrusive_ptr<GeneratorImpl> graphsafe_get_state() const override {
    return c10::make_intrusive<GpuGenerator>(device().index(), state_);
  }

 private:
  GpuGenerator* clone_impl() const override {
    return new GpuGenerator(device().index(), std::make_shared<State>(*state_));
  }

  std::shared_ptr<State> state_;
};

inline at::Generator& default_generator(DeviceIndex index) {
  static auto& generators = *[] {
    auto* made = new std::vector<at::Generator>();
    for (int each = 0; each < kMaxDevices; each++) made->push_back(at::make_generator<GpuGenerator>(each));
    return made;
  }();
  return generators[index < 0 ? current_device : index];
}

// SplitMix64 (Steele, Lea, Flood, OOPSLA 2014).
inline uint64_t mixed(uint64_t bits) {
  bits += 0x9e3779b97f4a7c15;
  bits = (bits ^ (bits >> 30)) * 0xbf58476d1ce4e5b9;
  bits = (bits ^ (bits >> 27)) * 0x94d049bb133111eb;
  return bits ^ (bits >> 31);
}

// Lets one call of a CPU's kernel draw the numbers of a GPU's generator, whose offset advances if it has drawn any.
class Draw {
 public:
  // `argument` is the call's generator, or None; it is null if the operator takes none, and uses the CPU's default one.
  Draw(c10::IValue* argument, DeviceIndex device)
      : gpu_(argument && argument->isGenerator() ? argument->toGenerator() : default_generator(device)),
        host_(argument ? at::detail::createCPUGenerator() : at::detail::getDefaultCPUGenerator()),
        engine_(host().engine()),
        float_(host().next_float_normal_sample()),
        double_(host().next_double_normal_sample()) {
    TORCH_CHECK(gpu_.device().is_cuda(), "Expected a 'cuda' device type for generator but found 'cpu'");
    auto engine = engine_;
    auto data = engine.data();  // its seed has only 32 bits, so all words are set
    uint64_t bits = mixed(mixed(gpu_.current_seed()) + gpu_.get_offset());
    for (auto& word : data.state_) word = (bits = mixed(bits)) >> 32;
    data.left_ = 1, data.next_ = 0;
    engine.set_data(data);
    load(engine, std::nullopt, std::nullopt);
    if (argument) *argument = host_;
  }

  ~Draw() {
    if (host().engine().data().next_ != 0) gpu_.set_offset(gpu_.get_offset() + GpuGenerator::kStep);
    load(engine_, float_, double_);
  }

 private:
  at::CPUGeneratorImpl& host() { return *host_.get<at::CPUGeneratorImpl>(); }

  void load(const at::mt19937& engine, std::optional<float> next_float, std::optional<double> next_double) {
    host().set_engine(engine);
    host().set_next_float_normal_sample(next_float);
    host().set_next_double_normal_sample(next_double);
  }

  at::Generator gpu_, host_;
  at::mt19937 engine_;  // this and the rest are the state of `host_` before the call
  std::optional<float> float_;
  std::optional<double> double_;
};

}  // namespace twinclock
