// Makes a simulated rank that waits for a native lock with the GIL wait without it, so that Python's threads and signal
// handlers can run. It needs neither Python's headers nor torch's.

#include <errno.h>
#include <linux/futex.h>
#include <poll.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <ucontext.h>
#include <unistd.h>

extern "C" {
int PyGILState_Check();
void* PyEval_SaveThread();
void PyEval_RestoreThread(void*);
}

namespace {

constexpr int TICK_MS = 500;
constexpr int STARVED_TICKS = 3;  // for how long Python must have stood still, with the rank in one wait

// A wait without a timeout that only a thread of this process can end.
struct Wait {
  unsigned long address = 0, value = 0, stack = 0, instruction = 0;
  bool operator==(const Wait&) const = default;
};

Wait signalled;  // the wait of the thread that was signalled last

// Returns the wait that a thread is in, or one without an address.
Wait read_wait(int64_t thread) {
  char path[64];
  snprintf(path, sizeof path, "/proc/self/task/%ld/syscall", static_cast<long>(thread));
  FILE* file = fopen(path, "re");
  if (!file) return {};
  Wait wait;
  long call = -1;
  unsigned long operation = 0, timeout = 0;
  int fields = fscanf(file, "%ld %lx %lx %lx %lx %*x %*x %lx %lx", &call, &wait.address, &operation, &wait.value,
                      &timeout, &wait.stack, &wait.instruction);
  fclose(file);
  int command = static_cast<int>(operation) & ~FUTEX_CLOCK_REALTIME;
  bool is_wait = command == FUTEX_WAIT_PRIVATE || command == FUTEX_WAIT_BITSET_PRIVATE;
  return fields == 7 && call == SYS_futex && is_wait && !timeout ? wait : Wait{};
}

bool has_interrupted(const mcontext_t& context, const Wait& wait) {
#if defined(__x86_64__)
  return context.gregs[REG_RSP] == wait.stack && context.gregs[REG_RIP] == wait.instruction;
#else
  return context.sp == wait.stack && context.pc == wait.instruction;
#endif
}

// Repeats the interrupted wait without the GIL. The caller of that wait then sees EINTR, and checks its lock again.
void wait_without_gil(int, siginfo_t*, void* context) {
  Wait wait = signalled;
  // Anywhere else the thread may be in the middle of changing Python's objects.
  if (!has_interrupted(static_cast<ucontext_t*>(context)->uc_mcontext, wait) || !PyGILState_Check()) return;
  int error = errno;
  void* state = PyEval_SaveThread();
  syscall(SYS_futex, wait.address, FUTEX_WAIT_PRIVATE, wait.value, nullptr);
  PyEval_RestoreThread(state);
  errno = error;
}

// Interrupts a thread with a real-time signal that nothing else in this process uses.
void interrupt(int64_t thread, const Wait& wait) {
  for (int number = SIGRTMAX - 1; number > SIGRTMIN; --number) {
    struct sigaction action = {};
    if (sigaction(number, nullptr, &action)) continue;
    if (action.sa_handler != SIG_DFL && action.sa_sigaction != wait_without_gil) continue;
    action.sa_sigaction = wait_without_gil;
    action.sa_flags = SA_SIGINFO;
    signalled = wait;
    if (!sigaction(number, &action, nullptr)) syscall(SYS_tgkill, getpid(), thread, number);
    return;
  }
}

}  // namespace

// Watches the thread whose id is in `running` until the pipe `over` can be read. Python increases `beats` while it runs.
extern "C" void twinclock_watch_gil(const volatile int64_t* running, const volatile int64_t* beats, int over) {
  pollfd end = {over, POLLIN, 0};
  int64_t last_beats = *beats;
  Wait last_wait;
  int ticks = 0;
  while (poll(&end, 1, TICK_MS) <= 0) {
    int64_t thread = *running;
    Wait wait = *beats == last_beats ? read_wait(thread) : Wait{};
    ticks = wait.address && wait == last_wait ? ticks + 1 : 1;
    last_beats = *beats;
    last_wait = wait;
    if (ticks >= STARVED_TICKS) {
      interrupt(thread, wait);
      ticks = 0;
    }
  }
}
