"""Serve the cluster's users, who connect over TCP with their own certificates and are not root.

`session` authenticates a connection with this node's manager and authorizes its requests by `permissions`.
`user_node` provides gRPC clients that act as the user. This package is only imported when a user connects.
"""
