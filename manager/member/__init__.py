"""A manager's own lifecycle: bootstrap, join, certificates, autolock and recovery. Leader duties are in `leader/`."""
