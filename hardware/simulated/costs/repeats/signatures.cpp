// Runs the operators of a metered thread without converting their arguments for Python, and numbers their signatures.
//
// The signature of a call is all that its price can depend on: the operator, the devices, dtypes, shapes and strides of
// its arguments and results, which of them are the same tensor, and all other values but floating-point numbers. It is
// taken after every call, so a result whose shape depends on values has a signature for each shape.
//
// On a CPU the kernel also repeats known charges by itself (tally.py), which saves a call of Python for each operator.
//
// The kernel takes the place of torch's fallback for the dispatch key `Python`, and the meter stays on the stack of
// dispatch modes. Torch therefore chooses the same operators as for any mode, and the kernel sees what a mode sees.
#include <ATen/core/dispatch/Dispatcher.h>
#include <c10/core/impl/TorchDispatchModeTLS.h>
#include <c10/util/ScopeExit.h>

#include <algorithm>
#include <mutex>
#include <string>
#include <unordered_map>

extern "C" {  // of Python's stable ABI, whose headers are often not installed
int PyGILState_Ensure();
void PyGILState_Release(int);
PyObject* PyObject_CallFunction(PyObject*, const char*, ...);
int PyObject_IsTrue(PyObject*);
void PyErr_Fetch(PyObject**, PyObject**, PyObject**);
void PyErr_NormalizeException(PyObject**, PyObject**, PyObject**);
int PyException_SetTraceback(PyObject*, PyObject*);
void Py_DecRef(PyObject*);
}

namespace torch::autograd {
int get_current_graph_task_id();  // its header takes long to compile
}

namespace {

using c10::DispatchKey;
using c10::DispatchKeySet;
using c10::IValue;
using Modes = c10::impl::TorchDispatchModeTLS;
using Stack = std::vector<IValue>;

constexpr int64_t UNNUMBERED = -1;
constexpr size_t KEPT_BYTES = 32 << 20;  // the memory for signatures; when it is full, all are forgotten
constexpr size_t KEPT_CHARGES = 8192;    // as in tally.py
constexpr DispatchKeySet BELOW_PYTHON(DispatchKeySet::FULL_AFTER, DispatchKey::Python);
constexpr DispatchKeySet FROM_PYTHON_UP = DispatchKeySet(DispatchKeySet::FULL) ^ BELOW_PYTHON;
constexpr DispatchKeySet PLAIN({DispatchKey::CPU, DispatchKey::AutogradCPU, DispatchKey::AutocastCPU, DispatchKey::CUDA,
                                DispatchKey::AutogradCUDA, DispatchKey::AutocastCUDA, DispatchKey::ADInplaceOrView});

struct KnownCharge {
  int64_t key;  // from the number of a signature, and whether the call is in a backward pass
  double seconds;
};

struct Tally {  // tally.py describes it
  const int64_t* uncharged;
  double *local_s, *computed_until_s, *since_exchange_s, *since_collective_s;
  KnownCharge* charges;
  double factor;
  int64_t last_pass;
  double repeat_s;
};

struct Watcher {
  PyObject* mode = nullptr;
  PyObject* charge = nullptr;  // takes the number of a signature, and returns whether it has charged the call
  PyObject* fail = nullptr;    // takes an exception of `charge`, which the mode raises
  bool sees_views = false;
  bool sees_waits = false;  // whether operators for which a host may wait are left to the mode
  Tally* tally = nullptr;
};

thread_local Watcher watcher;
thread_local std::optional<c10::ArrayRef<IValue>> computed;  // the results of the call that the mode is looking at

// Whether a value has only dense tensors of the CPU or a GPU without a subclass, and values that a signature can hold.
bool is_plain(const IValue& value) {
  if (value.isTensor()) {
    const auto& tensor = value.toTensor();
    return !tensor.defined() || !(tensor.key_set().raw_repr() & ~PLAIN.raw_repr());
  }
  if (value.isList()) return std::ranges::all_of(value.toListRef(), is_plain);
  return value.isNone() || value.isInt() || value.isBool() || value.isDouble() || value.isComplexDouble() ||
      value.isString() || value.isDevice() || value.isGenerator();
}

class Signature {
 public:
  void begin(const void* kernel) {
    bytes_.clear();
    tensors_.clear();
    put(reinterpret_cast<int64_t>(kernel));
  }

  void add(const IValue& value) {
    if (value.isTensor()) return add_tensor(value.toTensor());
    if (value.isInt()) return put('i', value.toInt());
    if (value.isBool()) return put('b', value.toBool());
    if (value.isDevice()) return put('d', static_cast<int64_t>(value.toDevice().type()));
    if (value.isString()) {
      put('s', value.toStringRef().size());
      bytes_ += value.toStringRef();
    } else if (value.isList()) {
      put('l', value.toListRef().size());
      for (const auto& each : value.toListRef()) add(each);
    } else {
      bytes_ += value.isNone() ? 'n' : 'x';
    }
  }

  // Equal signatures get the same number. No number is ever given to two different ones.
  int64_t number() const {
    static std::mutex mutex;
    static auto& known = *new std::unordered_map<std::string, int64_t>;  // threads may outlive static destructors
    static int64_t count = 0;
    static size_t kept_bytes = 0;
    const std::lock_guard lock(mutex);
    if (const auto found = known.find(bytes_); found != known.end()) return found->second;
    if ((kept_bytes += bytes_.size()) > KEPT_BYTES) {
      known.clear();
      kept_bytes = bytes_.size();
    }
    return known[bytes_] = count++;
  }

 private:
  void add_tensor(const at::Tensor& tensor) {
    const auto* impl = tensor.unsafeGetTensorImpl();
    if (!tensor.defined()) return put('u', 0);
    if (impl->is_wrapped_number()) return put('w', 0);  // Python sees a number
    const auto [first, is_new] = tensors_.emplace(impl, tensors_.size());
    if (!is_new) return put('=', first->second);
    put(tensor.is_cpu() ? 't' : 'g', static_cast<int64_t>(tensor.scalar_type()));
    put(tensor.dim());
    for (const auto size : tensor.sizes()) put(size);
    for (const auto stride : tensor.strides()) put(stride);
  }

  void put(char kind, int64_t number) {
    bytes_ += kind;
    put(number);
  }

  void put(int64_t number) { bytes_.append(reinterpret_cast<const char*>(&number), sizeof number); }

  std::string bytes_;
  ska::flat_hash_map<const void*, int64_t> tensors_;
};

bool is_watched() {
  if (watcher.mode == nullptr || Modes::stack_len() != 1) return false;
  const auto& mode = Modes::get_stack_at(0);
  return mode->ptr(&mode->pyinterpreter()) == watcher.mode;
}

bool charge_in_python(int64_t number) {
  const int gil = PyGILState_Ensure();
  PyObject* answer = PyObject_CallFunction(watcher.charge, "L", static_cast<long long>(number));
  const bool is_charged = answer != nullptr && PyObject_IsTrue(answer);
  while (answer == nullptr) {  // `fail` itself fails only if the thread is interrupted just then
    PyObject *kind, *error, *traceback;
    PyErr_Fetch(&kind, &error, &traceback);
    PyErr_NormalizeException(&kind, &error, &traceback);
    if (traceback != nullptr) PyException_SetTraceback(error, traceback);
    answer = PyObject_CallFunction(watcher.fail, "(O)", error);
    for (auto* each : {kind, error, traceback}) Py_DecRef(each);
  }
  Py_DecRef(answer);
  PyGILState_Release(gil);
  return is_charged;
}

// Returns whether the call is charged. Python charges those that begin a backward pass or an interval of computing.
bool charge(int64_t number) {
  Tally* const tally = watcher.tally;
  if (tally == nullptr || number == UNNUMBERED) return charge_in_python(number);
  const int pass = torch::autograd::get_current_graph_task_id();
  const int64_t key = 2 * number + (pass == -1 ? 1 : 2);
  KnownCharge& known = tally->charges[key % KEPT_CHARGES];
  if (known.key == key && pass <= tally->last_pass && *tally->local_s == *tally->computed_until_s) {
    for (double* total : {tally->local_s, tally->computed_until_s, tally->since_exchange_s, tally->since_collective_s})
      *total += known.seconds;
    return true;
  }
  tally->repeat_s = -1.0;
  const bool is_charged = charge_in_python(number);
  if (tally->repeat_s >= 0.0) known = {key, tally->repeat_s};
  return is_charged;
}

struct Kernel final : c10::OperatorKernel {
  Kernel(c10::SafeKernelFunction to_mode, bool is_view, bool may_wait)
      : to_mode(std::move(to_mode)), is_view(is_view), may_wait(may_wait) {}

  void operator()(const c10::OperatorHandle& op, DispatchKeySet keys, Stack* stack) {
    const auto num_arguments = op.schema().arguments().size(), first = stack->size() - num_arguments;
    const bool is_taken = is_watched() && !(may_wait && watcher.sees_waits);
    if (!is_taken || !std::all_of(stack->begin() + first, stack->end(), is_plain))
      return to_mode.callBoxed(op, keys, stack);
    const bool is_uncharged = watcher.tally != nullptr && *watcher.tally->uncharged;
    if (is_uncharged || (is_view && !watcher.sees_views)) return run(op, keys, stack);
    Stack arguments(stack->begin() + first, stack->end());
    run(op, keys, stack);
    const c10::ArrayRef<IValue> results(stack->data() + first, stack->size() - first);
    {
      const c10::impl::ExcludeDispatchKeyGuard unwatched(FROM_PYTHON_UP);
      if (charge(number(arguments, results))) return;
    }
    computed = results;
    const auto forget = c10::make_scope_exit([] { computed.reset(); });  // the mode may be interrupted before it asks
    to_mode.callBoxed(op, keys, &arguments);
  }

  static void run(const c10::OperatorHandle& op, DispatchKeySet keys, Stack* stack) {
    const c10::impl::ExcludeDispatchKeyGuard unwatched(FROM_PYTHON_UP);  // as inside of `__torch_dispatch__`
    op.redispatchBoxed(keys & BELOW_PYTHON, stack);
  }

  int64_t number(c10::ArrayRef<IValue> arguments, c10::ArrayRef<IValue> results) const {
    thread_local Signature signature;
    signature.begin(this);
    if (is_view) return signature.number();  // all views cost the same
    for (const auto& values : {arguments, results}) {
      if (!std::ranges::all_of(values, is_plain)) return UNNUMBERED;
      for (const auto& each : values) signature.add(each);
    }
    return signature.number();
  }

  const c10::SafeKernelFunction to_mode;
  const bool is_view, may_wait;
};

void return_computed(const c10::OperatorHandle&, Stack* stack) {
  TORCH_CHECK(computed, "no operator has been computed");
  c10::impl::GenericList results(c10::AnyType::get());  // torch cannot convert a tuple with an undefined tensor
  for (const auto& each : *computed) results.push_back(each);
  stack->emplace_back(std::move(results));
}

void keep_registered(c10::OperatorName name, DispatchKey key, c10::KernelFunction kernel) {
  new auto(c10::Dispatcher::singleton().registerImpl(name, key, kernel, std::nullopt, nullptr, __FILE__));
}

}  // namespace

// What native.py calls.
extern "C" {

void twinclock_load() {
  const auto kernel = c10::KernelFunction::makeFromBoxedFunction<&return_computed>();
  keep_registered({"twinclock_meter::computed", ""}, DispatchKey::CompositeImplicitAutograd, kernel);
}

void twinclock_intercept(const char* name, const char* overload, bool is_view, bool may_wait) {
  const auto op = c10::Dispatcher::singleton().findSchema({name, overload});
  if (!op || op->hasKernelForDispatchKey(DispatchKey::Python)) return;
  auto kernel = std::make_unique<Kernel>(op->getComputedKernelForDispatchKey(DispatchKey::Python), is_view, may_wait);
  keep_registered({name, overload}, DispatchKey::Python, c10::KernelFunction::makeFromBoxedFunctor(std::move(kernel)));
}

void twinclock_watch(PyObject* mode, PyObject* charge, PyObject* fail, bool sees_views, bool sees_waits, Tally* tally) {
  watcher = {mode, charge, fail, sees_views, sees_waits, tally};
}

void twinclock_unwatch() { watcher = {}; }
}
