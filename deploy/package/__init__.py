"""Packaging: a checkout's version, and its wheel, sdist, tarballs, Debian packages and Windows archive.

`make package` runs `python -m pyswarm.deploy.package`. `scripts/`, `node.py` and `link.py` run on the target machine
during installation. Nothing here makes a machine part of a cluster.
"""
