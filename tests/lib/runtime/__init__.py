"""Helpers for container runtime tests and benchmarks: attach clients, OCI bundles, seccomp and other runtimes."""
