"""The cluster's certificate authority: root, certificate profiles, signing, renewal rules and join tokens.

signer.py and cfssl_client.py do I/O; the rest is pure. Storage and authorization are in `manager/api/identity/ca.py`.
"""
