"""Certificates, keys and tokens: node identity, signing requests, renewal, join tokens, unlock keys, image tickets."""
