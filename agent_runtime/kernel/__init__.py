"""The runtime's only interface to the kernel: system calls by ctypes, cgroups, mounts, capabilities, seccomp."""
