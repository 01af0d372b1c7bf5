"""Virtual machines for tests that need their own kernel or systemd: user-mode Linux and QEMU."""
