"""The servicers for certificates, root rotation, users and the audit log."""
