"""What Twinclock runs on: the operating system, its limits, and the build and version of torch.

These utilities exist only here. `tests/package/test_one_of_each.py` searches the source for second versions.

    process_pool   runs jobs on all cores
    parent         ends a process with its parent. The launcher has a guard process instead, since it must also end
                   what a user's script has started
    interrupts     lets Ctrl-C and SIGTERM end a command, also during its imports
    hash_seed      gives all processes the same order of a set
    blas_threads   sets the threads of NumPy's and SciPy's BLAS
    json_lines     writes and reads JSON Lines
    seals          detects damaged files in caches
    patching       changes a library's module or class
    dispatch_mode  sees torch's operators, without importing torch's compiler
"""
