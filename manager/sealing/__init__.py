"""Encryption at rest (sealing): data keys, the key that wraps them, and AEAD frames."""
