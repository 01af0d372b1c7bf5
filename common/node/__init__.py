"""A node's state files, and probes of its machine: addresses, capacity, disks, devices and effective settings."""
