# Everything that decides how long a run takes on no machine: tests give it to hardware=sim_here
memory:
  sockets: 1  # made up
  cores_per_socket: 4  # made up
  line_bytes: 64  # bytes of a cache line; made up
  cache_bytes: 1048576  # bytes of a core's own cache; made up
  shared_cache_bytes: 11534336  # bytes of the cache that the cores of a socket share; made up
  same_socket_s: 4.930e-08  # s to fetch a line from the cache of another core of the socket; made up
  cross_socket_s: 1.141e-07  # s to fetch a line from a cache of another socket; made up
  shared_cache_s: 2.800e-08  # s to fetch a line from the cache that the cores of a socket share; made up
  local_memory_s: 8.080e-08  # s to fetch a line from the memory of the core's own socket; made up
  remote_memory_s: 1.404e-07  # s to fetch a line from another socket's memory; made up
  outstanding_misses: 10  # cache misses that a core has in flight at once; made up
  outstanding_clashes: 1.800e+00  # lines in flight at once, of those that other cores took between read and write; made up
  outstanding_atomics: 1.000e+00  # concurrent misses of atomic operations on lines that another core took; made up
  migrates: true  # whether a read of a line that another core wrote also gives the right to write it; made up
  atomic_s: 7.000e-09  # s of an atomic operation on a line in the core's own cache; made up
  lock_s: 9.000e-08  # s that an uncontended lock adds to an update; made up
  spin_s: 3.600e-06  # s for which a worker polls a spin lock without pause; made up
  yield_s: 4.000e-07  # s between its polls after that; made up
  wake_s: 1.500e-06  # s to wake a thread that sleeps on a mutex; made up
  sleep_s: 5.000e-06  # s from then until the woken thread runs; made up
  doze_s: 2.000e-07  # s from finding a mutex held until the thread sleeps; made up
  futex_s: 4.000e-07  # s of a system call for a mutex on which no thread sleeps yet; made up
  local_bytes_per_s: 1.410e+10  # bytes/s that a core reads from its own socket's memory; made up
  remote_bytes_per_s: 4.290e+09  # bytes/s that a core reads from another socket's memory; made up
  sequential_rows: 6.750e-01  # cost of a nonzero in rows visited as stored / in random ones; made up
  threads_per_core: 2  # hardware threads of a core; made up
  siblings_throughput: 1.300e+00  # work of a core with two busy hardware threads / with one; made up
compute:
  flops_per_s:
    float32: 1.200e+11  # made up
    float64: 6.000e+10  # made up
  memory_bytes_per_s: 1.400e+10  # bytes/s; made up
  operator_overhead_s: 9.000e-06  # s of one eager torch operator; made up
  nonzero_s: 1.700e-09  # s per nonzero of the sparse kernel; made up
  backward_overhead_s: -3.000e-06  # s that an operator of a backward pass takes beyond operator_overhead_s; made up
  batch_overhead_s: 5.000e-05  # s that a batch takes beside its operators; made up
  host_bytes_per_s: 4.000e+10  # bytes/s of all cores together; made up
  operator_launch_s:
    addmm: 3.000e-06  # made up
    convolution: 2.000e-05  # made up
  operator_efficiency:
    gelu: 1.000e-02  # made up
    convolution: 4.000e-01  # made up
  cached_bytes_per_s:
    1048576: 5.000e+10  # made up
    11534336: 2.500e+10  # made up
network:
  latency_s: 1.500e-05  # s from worker to worker; made up
  bandwidth_bytes_per_s: 2.000e+09  # bytes/s of a worker, in each direction; made up
protocol:
  setup_s: 3.000e-05  # s before the first step of an exchange; made up
  after_computing_s: 5.000e-05  # s that an exchange costs a rank which has computed since its last one; made up
  core_share: 5.000e-01  # part of an exchange's time for which it needs the cores of its ranks; made up
machine:
  start_s: 6.000e-05  # s until a worker begins once the clock has started; made up
  meeting_s: 1.500e-04  # s from the arrival of the last worker at a meeting until all continue; made up
