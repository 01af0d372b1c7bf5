"""Saved images: read and write the archives of `docker save` and OCI image layouts."""

LOAD_PREFIX = "load-"
"""Begins the name of a load's temporary directory."""
