"""Contexts: how the CLI reaches a cluster as a user, from a machine that need not be a node.

`credentials` defines a user's key and roots, and `store` saves them. `bootstrap` obtains roots and certificates,
`dialer` and `connector` find a manager that answers, and `channel` sends a command's calls to it and fails over. `ssh`
is the optional tunnel. This package runs on macOS and Windows too, and is imported only when a context is in use.
"""
