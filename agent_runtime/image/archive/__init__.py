"""Saved images: read and write the archives of `docker save` and OCI image layouts."""
