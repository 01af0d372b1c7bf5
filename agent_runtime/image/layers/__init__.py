"""Image layers on disk: safe extraction, packing of upper directories, and tar-split metadata to reproduce archives."""
