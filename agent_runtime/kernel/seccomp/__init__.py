"""Seccomp: the default profile, and compiling profiles to BPF filters, with a cache on disk."""
