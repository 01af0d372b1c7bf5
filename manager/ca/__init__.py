"""The cluster's certificate authority: root, issuance and join token secrets (pure, given key, time and serial).

Storage and authorization are in `manager/api/ca.py`.
"""
