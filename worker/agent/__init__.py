"""The agent: runs assigned tasks, talks to the dispatcher, publishes logs, and obtains and renews the certificate.

It runs on Linux and on Windows, and reaches its node through `RuntimePort`, `NetworkPort` and `interfaces.py`. Only
`relay/` and `node_storage.py` are specific to native nodes, and `usage/` to Linux.
"""
