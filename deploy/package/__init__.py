"""Packaging: a checkout's version, and its wheel, sdist, tarballs, Debian packages and Windows archive.

`python -m pyswarm.deploy.package` is `make package`. `scripts/`, `node.py` and `link.py` run on the machine that
installs. Nothing here makes a machine part of a cluster.
"""
