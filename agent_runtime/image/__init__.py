"""Images: the content-addressed store, unpacked layers, registries, archives and garbage collection.

The daemon uses `store.py`; `catalogue.py` answers queries about local images, and `content.py` stores verified blobs.

   registry/   the distribution protocol: pull, push, authentication and proxies
   layers/     unpacks each stack of layers once, and reproduces their archives for push and save
   archive/    `docker save` archives and OCI layouts
   gc/         removes unused images when the disk fills up

Mounting layers as an overlay is left to `container`.
"""
