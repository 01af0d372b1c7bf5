"""Peer-to-peer image distribution: serving this node's images to other nodes, and fetching from them.

Managers choose the source nodes (manager/core/dispatcher/image_sources.py); the runtime verifies and stores what
arrives. Only `assigned_images.py` and `distribution.py` are imported until an image is shared with a second node.
"""
